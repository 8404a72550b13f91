# docs/runbook.md has a row for each alert. The thresholds of alarms are the [monitoring] settings.
groups:
  - name: keylane
    rules:
      - alert: KeylaneNoSamples
        expr: max by (job, outbox) (present_over_time(keylane_heartbeats_total[1d])) unless max by (job, outbox) (keylane_backlog_records >= 0)
        for: 3m
        labels: { severity: critical }
        annotations: { summary: No worker samples the backlog. }
      - alert: KeylaneUnownedPartitions
        expr: max by (job, outbox) (keylane_unowned_partitions) > 0
        for: 2m
        labels: { severity: critical }
        annotations: { summary: Partitions have no live owner. }
      - alert: KeylaneOldestReady
        expr: max by (job, outbox) (keylane_alarm_active{alarm="oldest_ready"}) == 1
        for: 2m
        labels: { severity: critical }
        annotations: { summary: A ready record has waited too long. }
      - alert: KeylaneOutage
        expr: min by (job, outbox, handler) (keylane_stalled_since_seconds{cause=~"circuit_open|target_unavailable"} > 0)
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: The target of a handler is down.
          description: "{{ $labels.handler }}, since {{ $value | humanizeTimestamp }}. `keylane status --table` shows the last error."
      - alert: KeylaneNothingDelivered
        expr: >-
          min by (job, outbox, handler) (keylane_stalled_since_seconds{cause="retrying"} > 0)
          unless sum by (job, outbox, handler) (increase(keylane_attempts_total{outcome="delivered"}[5m])) > 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: A handler keeps failing and delivers nothing.
          description: "{{ $labels.handler }}, since {{ $value | humanizeTimestamp }}. `keylane status --table` shows the last error."
      - alert: KeylaneUndelivered
        expr: min by (job, outbox, handler) (keylane_stalled_since_seconds{cause=~"retrying|blocked"} > 0)
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: A retrying or held record has waited too long.
          description: "{{ $labels.handler }}, since {{ $value | humanizeTimestamp }}. `keylane status --table` shows the last error."
      - alert: KeylaneMissingHandler
        expr: min by (job, outbox, handler) (keylane_stalled_since_seconds{cause="missing"} > 0)
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: A handler that no worker has blocks keys.
          description: "Deploy it, or run `keylane handlers retire {{ $labels.handler }} --discard`."
      - alert: KeylaneFailed
        expr: max by (job, outbox) (keylane_alarm_active{alarm="failed"}) == 1
        for: 2m
        labels: { severity: warning }
        annotations: { summary: Records have failed permanently. }
      - alert: KeylanePending
        expr: max by (job, outbox) (keylane_alarm_active{alarm="pending"}) == 1
        for: 10m
        labels: { severity: warning }
        annotations: { summary: Too many records are pending. }
      - alert: KeylaneRetrying
        expr: max by (job, outbox) (keylane_alarm_active{alarm="retrying"}) == 1
        for: 10m
        labels: { severity: warning }
        annotations: { summary: Too many records are being retried. }
      - alert: KeylaneUnroutable
        expr: max by (job, outbox) (keylane_alarm_active{alarm="unroutable"}) == 1
        for: 2m
        labels: { severity: warning }
        annotations: { summary: Records stay unroutable or undecodable. }
      - alert: KeylaneBlockedKeys
        expr: max by (job, outbox) (keylane_blocked_keys) > 0
        for: 15m
        labels: { severity: warning }
        annotations: { summary: Keys are blocked. }
      - alert: KeylanePaused
        expr: max by (job, outbox) (keylane_handler_paused) > 0
        for: 1h
        labels: { severity: warning }
        annotations: { summary: A handler is still paused. }
      - alert: KeylaneEvictions
        expr: sum by (job, outbox) (increase(keylane_evictions_total[15m])) > 0
        for: 1m
        labels: { severity: warning }
        annotations: { summary: A worker was evicted. }
      - alert: KeylaneDatabaseErrors
        expr: sum by (job, outbox) (rate(keylane_database_errors_total[5m])) > 0.1
        for: 5m
        labels: { severity: warning }
        annotations: { summary: Database calls keep failing. }
      - alert: KeylaneShardDown
        expr: max by (job, outbox) (keylane_shard_ready) == 0
        for: 3m
        labels: { severity: critical }
        annotations: { summary: No relay serves this shard. }
