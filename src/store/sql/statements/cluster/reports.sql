-- Members of the cluster, then other instances that have reported recently.
SELECT instance_id, name, version, state, {age:started_at}, {age:last_beat_at}, report, {age:reported_at}
FROM {outbox}instance WHERE state IN ('ACTIVE', 'DRAINING') OR reported_at > {ago:$1}
ORDER BY CASE WHEN state IN ('ACTIVE', 'DRAINING') THEN 0 ELSE 1 END, last_beat_at DESC LIMIT 1000
