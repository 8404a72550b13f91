-- As in_stage, up to the id {to} and by the primary key. The addition keeps the planner off the index of the status.
SELECT id FROM {outbox}record {by:PRIMARY}
WHERE status + 0 = {given} AND {stage:next_attempt_at <= {now}} = {reason}
  AND ({any} OR {exhausted} OR last_error IN ({deferred}))
  AND id <= {to} AND id > $1 AND {matching}
