-- A record that has already stopped its lane stops it for another reason now, or for another account, as {counts} maps it.
UPDATE {outbox}lane {by:{index}lane_record} SET reason = {reason}, released_to = CASE record_id {counts} ELSE 0 END
WHERE record_id IN ({ids}) AND (reason <> {reason} OR released_to <> CASE record_id {counts} ELSE 0 END)
