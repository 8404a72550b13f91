-- Members of the cluster, then other instances that were seen recently.
SELECT instance_id, name, version, state, {age:started_at}, {age:last_beat_at}, report, {age:reported_at}
FROM {outbox}instance WHERE state IN ('ACTIVE', 'DRAINING') OR CASE WHEN reported_at > last_beat_at THEN reported_at ELSE last_beat_at END > {ago:$1}
ORDER BY CASE WHEN state IN ('ACTIVE', 'DRAINING') THEN 0 ELSE 1 END, last_beat_at DESC LIMIT 1000
