# The thresholds of alarms are the [monitoring] settings. Each alert links to its section of docs/runbook.md: set the
# external label outbox_docs to the URL at which you serve that folder.
groups:
  - name: keylane
    rules:
      - alert: KeylaneNoSamples
        # The alert refers to itself, so that it outlasts the day for which the metrics are remembered.
        expr: >-
          max by (job, outbox) (
            present_over_time(keylane_heartbeats_total[1d])
            or present_over_time(ALERTS{alertname="KeylaneNoSamples", alertstate="firing"}[1d])
          )
          unless max by (job, outbox) (keylane_backlog_records >= 0)
        for: 3m
        labels: { severity: critical }
        annotations:
          summary: No worker samples the backlog.
          description: "No worker of {{ $labels.outbox }} in job {{ $labels.job }} reports its backlog."
          runbook_url: '{{ or $externalLabels.outbox_docs "docs" }}/runbook.md#keylanenosamples'
      - alert: KeylaneUnownedPartitions
        expr: max by (job, outbox) (keylane_unowned_partitions) > 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: Partitions have no live owner.
          description: "Partitions of {{ $labels.outbox }} without an owner: {{ $value }}."
          runbook_url: '{{ or $externalLabels.outbox_docs "docs" }}/runbook.md#keylaneunownedpartitions'
      - alert: KeylaneOldestReady
        expr: >-
          max by (job, outbox) (keylane_oldest_ready_age_seconds)
          and max by (job, outbox) (keylane_alarm_active{alarm="oldest_ready"}) == 1
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: A ready record has waited too long.
          description: "A record of {{ $labels.outbox }} has been ready for {{ $value | humanizeDuration }}."
          runbook_url: '{{ or $externalLabels.outbox_docs "docs" }}/runbook.md#keylaneoldestready'
      - alert: KeylaneEjected
        # Without a delay: the worker has been in trouble for 30 s already, and the ejection ends all other alerts.
        expr: max by (job, outbox, instance) (keylane_alarm_active{alarm="ejected"}) == 1
        labels: { severity: warning }
        annotations:
          summary: A worker cannot deliver, and has ejected itself.
          description: "{{ $labels.instance }} of {{ $labels.outbox }}. `keylane status --table` shows the last error."
          runbook_url: '{{ or $externalLabels.outbox_docs "docs" }}/runbook.md#keylaneejected'
      - alert: KeylaneOutage
        expr: >-
          min by (job, outbox, handler) (keylane_stalled_since_seconds{cause="circuit_open"} > 0)
          or (
            min by (job, outbox, handler) (keylane_stalled_since_seconds{cause="target_unavailable"} > 0)
            unless sum by (job, outbox, handler) (increase(keylane_attempts_total{outcome="delivered"}[5m])) > 0
          )
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: The target of a handler is down.
          description: "{{ $labels.handler }}, since {{ $value | humanizeTimestamp }}. `keylane status --table` shows the last error."
          runbook_url: '{{ or $externalLabels.outbox_docs "docs" }}/runbook.md#keylaneoutage'
      - alert: KeylaneDestinationDown
        expr: >-
          min by (job, outbox, handler) (keylane_stalled_since_seconds{cause="target_unavailable"} > 0)
          and sum by (job, outbox, handler) (increase(keylane_attempts_total{outcome="delivered"}[5m])) > 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: A destination is down, while its handler delivers to others.
          description: "{{ $labels.handler }}, since {{ $value | humanizeTimestamp }}. `keylane status --table` shows the last error."
          runbook_url: '{{ or $externalLabels.outbox_docs "docs" }}/runbook.md#keylanedestinationdown'
      - alert: KeylaneNothingDelivered
        expr: >-
          min by (job, outbox, handler) (keylane_stalled_since_seconds{cause="retrying"} > 0)
          unless sum by (job, outbox, handler) (increase(keylane_attempts_total{outcome="delivered"}[5m])) > 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: A handler keeps failing and delivers nothing.
          description: "{{ $labels.handler }}, since {{ $value | humanizeTimestamp }}. `keylane status --table` shows the last error."
          runbook_url: '{{ or $externalLabels.outbox_docs "docs" }}/runbook.md#keylanenothingdelivered'
      - alert: KeylaneUndelivered
        expr: min by (job, outbox, handler) (keylane_stalled_since_seconds{cause=~"retrying|blocked"} > 0)
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: A retrying, throttled or held record has waited too long.
          description: "{{ $labels.handler }}, since {{ $value | humanizeTimestamp }}. `keylane status --table` shows the last error."
          runbook_url: '{{ or $externalLabels.outbox_docs "docs" }}/runbook.md#keylaneundelivered'
      - alert: KeylaneMissingHandler
        expr: min by (job, outbox, handler) (keylane_stalled_since_seconds{cause="missing"} > 0)
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: Records wait for a handler that no worker has.
          description: "{{ $labels.handler }} of {{ $labels.outbox }}, since {{ $value | humanizeTimestamp }}. `keylane doctor` shows whether the handler or one of its types is missing."
          runbook_url: '{{ or $externalLabels.outbox_docs "docs" }}/runbook.md#keylanemissinghandler'
      - alert: KeylaneFailed
        expr: >-
          max by (job, outbox) (keylane_backlog_records{status="failed"}) + max by (job, outbox) (keylane_dead_letters)
          and max by (job, outbox) (keylane_alarm_active{alarm="failed"}) == 1
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: Records have failed permanently.
          description: "Failed records and dead letters in {{ $labels.outbox }}: {{ $value }}."
          runbook_url: '{{ or $externalLabels.outbox_docs "docs" }}/runbook.md#keylanefailed'
      - alert: KeylaneRetriesExhausted
        expr: max by (job, outbox) (keylane_alarm_active{alarm="retries_exhausted"}) == 1
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: Records have used up their retries, and are retried slowly.
          description: "In {{ $labels.outbox }}. `keylane failed list --state retrying` lists them."
          runbook_url: '{{ or $externalLabels.outbox_docs "docs" }}/runbook.md#keylaneretriesexhausted'
      - alert: KeylanePeriodic
        expr: max by (job, outbox) (keylane_alarm_active{alarm="periodic"}) == 1
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: The tick of a periodic event cannot be scheduled.
          description: "In {{ $labels.outbox }}. The workers' log has the cause."
          runbook_url: '{{ or $externalLabels.outbox_docs "docs" }}/runbook.md#keylaneperiodic'
      - alert: KeylanePending
        expr: >-
          max by (job, outbox) (keylane_backlog_records{status="pending"})
          and max by (job, outbox) (keylane_alarm_active{alarm="pending"}) == 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: Too many records are pending.
          description: "Pending records in {{ $labels.outbox }}: {{ $value }}."
          runbook_url: '{{ or $externalLabels.outbox_docs "docs" }}/runbook.md#keylanepending'
      - alert: KeylaneRetrying
        expr: >-
          max by (job, outbox) (keylane_backlog_records{status="retrying"})
          and max by (job, outbox) (keylane_alarm_active{alarm="retrying"}) == 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: Too many records are being retried.
          description: "Retrying records in {{ $labels.outbox }}: {{ $value }}."
          runbook_url: '{{ or $externalLabels.outbox_docs "docs" }}/runbook.md#keylaneretrying'
      - alert: KeylaneUnroutable
        expr: >-
          max by (job, outbox) (keylane_backlog_records{status="held"})
          and max by (job, outbox) (keylane_alarm_active{alarm="unroutable"}) == 1
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: Records stay unroutable or undecodable.
          description: "Held records in {{ $labels.outbox }}, unroutable ones included: {{ $value }}."
          runbook_url: '{{ or $externalLabels.outbox_docs "docs" }}/runbook.md#keylaneunroutable'
      - alert: KeylaneBlockedKeys
        expr: max by (job, outbox) (keylane_blocked_keys) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: Keys are blocked.
          description: "Blocked keys in {{ $labels.outbox }}: {{ $value }}."
          runbook_url: '{{ or $externalLabels.outbox_docs "docs" }}/runbook.md#keylaneblockedkeys'
      - alert: KeylanePaused
        expr: count by (job, outbox) (max by (job, outbox, handler) (keylane_handler_paused) > 0)
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: A handler is still paused.
          description: "Paused handlers in {{ $labels.outbox }}: {{ $value }}."
          runbook_url: '{{ or $externalLabels.outbox_docs "docs" }}/runbook.md#keylanepaused'
      - alert: KeylaneEvictions
        expr: sum by (job, outbox) (increase(keylane_evictions_total[15m])) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: A worker was evicted.
          description: "Evictions in {{ $labels.outbox }} within 15 minutes: {{ $value | printf \"%.0f\" }}."
          runbook_url: '{{ or $externalLabels.outbox_docs "docs" }}/runbook.md#keylaneevictions'
      - alert: KeylaneDatabaseErrors
        expr: sum by (job, outbox) (rate(keylane_database_errors_total[5m])) > 0.1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: Database calls keep failing.
          description: "Failed calls per second in {{ $labels.outbox }}: {{ $value | humanize }}."
          runbook_url: '{{ or $externalLabels.outbox_docs "docs" }}/runbook.md#keylanedatabaseerrors'
      - alert: KeylaneShardDown
        expr: max by (job, outbox) (keylane_shard_ready) == 0
        for: 3m
        labels: { severity: critical }
        annotations:
          summary: No relay serves this shard.
          description: "No relay in job {{ $labels.job }} is ready for {{ $labels.outbox }}."
          runbook_url: '{{ or $externalLabels.outbox_docs "docs" }}/runbook.md#keylanesharddown'
