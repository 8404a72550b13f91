-- Those of the lanes that these records have stopped that no other transaction has locked.
SELECT {int:partition_no}, record_id, held FROM {outbox}lane {by:{index}lane_record} WHERE record_id IN ({ids}) {lock} {skip_locked}
