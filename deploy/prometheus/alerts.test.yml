# promtool test rules alerts.test.yml
# A blip at minute 6, as in a deploy, raises nothing. A lasting fault has fired by minute 100.
rule_files: [alerts.yml, consumer-alerts.yml]
tests:
  - interval: 1m
    input_series:
      - { series: 'keylane_backlog_records{job="shop",outbox="outbox"}', values: 0x5 stale 0x23 stale }
      - { series: 'keylane_heartbeats_total{job="shop",outbox="outbox"}', values: 0+12x30 stale }
    alert_rule_test:
      - { alertname: KeylaneNoSamples, eval_time: 6m }
      - { alertname: KeylaneNoSamples, eval_time: 29m }
      - alertname: KeylaneNoSamples
        eval_time: 100m
        exp_alerts:
          - exp_labels: { job: shop, outbox: outbox, severity: critical }
            exp_annotations:
              summary: No worker samples the backlog.
              description: "No worker of outbox in job shop reports its backlog."
              runbook_url: docs/runbook.md#keylanenosamples
  - interval: 1m
    input_series:
      - { series: 'keylane_alarm_active{job="shop",outbox="outbox",instance="a",alarm="ejected"}', values: 0x5 1 0x23 }
      - { series: 'keylane_alarm_active{job="shop",outbox="outbox",instance="b",alarm="ejected"}', values: 0x30 }
    alert_rule_test:
      - alertname: KeylaneEjected
        eval_time: 6m
        exp_alerts:
          - exp_labels: { job: shop, outbox: outbox, instance: a, severity: warning }
            exp_annotations:
              summary: A worker cannot deliver, and has ejected itself.
              description: "a of outbox. `keylane status --table` shows the last error."
              runbook_url: docs/runbook.md#keylaneejected
      - { alertname: KeylaneEjected, eval_time: 29m }
  - interval: 1m
    input_series:
      - { series: 'keylane_unowned_partitions{job="shop",outbox="outbox"}', values: 0x5 1 0x23 1x90 }
    alert_rule_test:
      - { alertname: KeylaneUnownedPartitions, eval_time: 6m }
      - { alertname: KeylaneUnownedPartitions, eval_time: 29m }
      - alertname: KeylaneUnownedPartitions
        eval_time: 100m
        exp_alerts:
          - exp_labels: { job: shop, outbox: outbox, severity: critical }
            exp_annotations:
              summary: Partitions have no live owner.
              description: "Partitions of outbox without an owner: 1."
              runbook_url: docs/runbook.md#keylaneunownedpartitions
  - interval: 1m
    input_series:
      - { series: 'keylane_alarm_active{job="shop",outbox="outbox",alarm="oldest_ready"}', values: 0x5 1 0x23 1x90 }
      - { series: 'keylane_oldest_ready_age_seconds{job="shop",outbox="outbox"}', values: 150x120 }
    alert_rule_test:
      - { alertname: KeylaneOldestReady, eval_time: 6m }
      - { alertname: KeylaneOldestReady, eval_time: 29m }
      - alertname: KeylaneOldestReady
        eval_time: 100m
        exp_alerts:
          - exp_labels: { job: shop, outbox: outbox, severity: critical }
            exp_annotations:
              summary: A ready record has waited too long.
              description: "A record of outbox has been ready for 2m 30s."
              runbook_url: docs/runbook.md#keylaneoldestready
  - interval: 1m
    input_series:
      - { series: 'keylane_alarm_active{job="shop",outbox="outbox",alarm="failed"}', values: 0x5 1 0x23 1x90 }
      - { series: 'keylane_backlog_records{job="shop",outbox="outbox",status="failed"}', values: 3x120 }
      - { series: 'keylane_dead_letters{job="shop",outbox="outbox"}', values: 4x120 }
    alert_rule_test:
      - { alertname: KeylaneFailed, eval_time: 6m }
      - { alertname: KeylaneFailed, eval_time: 29m }
      - alertname: KeylaneFailed
        eval_time: 100m
        exp_alerts:
          - exp_labels: { job: shop, outbox: outbox, severity: warning }
            exp_annotations:
              summary: Records have failed permanently.
              description: "Failed records and dead letters in outbox: 7."
              runbook_url: docs/runbook.md#keylanefailed
  - interval: 1m
    input_series:
      - { series: 'keylane_alarm_active{job="shop",outbox="outbox",alarm="pending"}', values: 0x5 1 0x23 1x90 }
      - { series: 'keylane_backlog_records{job="shop",outbox="outbox",status="pending"}', values: 1500x120 }
    alert_rule_test:
      - { alertname: KeylanePending, eval_time: 6m }
      - { alertname: KeylanePending, eval_time: 29m }
      - alertname: KeylanePending
        eval_time: 100m
        exp_alerts:
          - exp_labels: { job: shop, outbox: outbox, severity: warning }
            exp_annotations:
              summary: Too many records are pending.
              description: "Pending records in outbox: 1500."
              runbook_url: docs/runbook.md#keylanepending
  - interval: 1m
    input_series:
      - { series: 'keylane_alarm_active{job="shop",outbox="outbox",alarm="retrying"}', values: 0x5 1 0x23 1x90 }
      - { series: 'keylane_backlog_records{job="shop",outbox="outbox",status="retrying"}', values: 150x120 }
    alert_rule_test:
      - { alertname: KeylaneRetrying, eval_time: 6m }
      - { alertname: KeylaneRetrying, eval_time: 29m }
      - alertname: KeylaneRetrying
        eval_time: 100m
        exp_alerts:
          - exp_labels: { job: shop, outbox: outbox, severity: warning }
            exp_annotations:
              summary: Too many records are being retried.
              description: "Retrying records in outbox: 150."
              runbook_url: docs/runbook.md#keylaneretrying
  - interval: 1m
    input_series:
      - { series: 'keylane_alarm_active{job="shop",outbox="outbox",alarm="unroutable"}', values: 0x5 1 0x23 1x90 }
      - { series: 'keylane_backlog_records{job="shop",outbox="outbox",status="held"}', values: 12x120 }
    alert_rule_test:
      - { alertname: KeylaneUnroutable, eval_time: 6m }
      - { alertname: KeylaneUnroutable, eval_time: 29m }
      - alertname: KeylaneUnroutable
        eval_time: 100m
        exp_alerts:
          - exp_labels: { job: shop, outbox: outbox, severity: warning }
            exp_annotations:
              summary: Records stay unroutable or undecodable.
              description: "Held records in outbox, unroutable ones included: 12."
              runbook_url: docs/runbook.md#keylaneunroutable
  - interval: 1m
    input_series:
      - { series: 'keylane_blocked_keys{job="shop",outbox="outbox"}', values: 0x5 1 0x23 1x90 }
    alert_rule_test:
      - { alertname: KeylaneBlockedKeys, eval_time: 6m }
      - { alertname: KeylaneBlockedKeys, eval_time: 29m }
      - alertname: KeylaneBlockedKeys
        eval_time: 100m
        exp_alerts:
          - exp_labels: { job: shop, outbox: outbox, severity: warning }
            exp_annotations:
              summary: Keys are blocked.
              description: "Blocked keys in outbox: 1."
              runbook_url: docs/runbook.md#keylaneblockedkeys
  - interval: 1m
    input_series:
      - { series: 'keylane_handler_paused{job="shop",outbox="outbox"}', values: 0x5 1 0x23 1x90 }
    alert_rule_test:
      - { alertname: KeylanePaused, eval_time: 6m }
      - { alertname: KeylanePaused, eval_time: 29m }
      - alertname: KeylanePaused
        eval_time: 100m
        exp_alerts:
          - exp_labels: { job: shop, outbox: outbox, severity: warning }
            exp_annotations:
              summary: A handler is still paused.
              description: "Paused handlers in outbox: 1."
              runbook_url: docs/runbook.md#keylanepaused
  - interval: 1m
    input_series:
      - { series: 'keylane_evictions_total{job="shop",outbox="outbox"}', values: 0x95 1x20 }
    alert_rule_test:
      - { alertname: KeylaneEvictions, eval_time: 6m }
      - { alertname: KeylaneEvictions, eval_time: 29m }
      - alertname: KeylaneEvictions
        eval_time: 100m
        exp_alerts:
          - exp_labels: { job: shop, outbox: outbox, severity: warning }
            exp_annotations:
              summary: A worker was evicted.
              description: "Evictions in outbox within 15 minutes: 1."
              runbook_url: docs/runbook.md#keylaneevictions
  - interval: 1m
    input_series:
      - { series: 'keylane_database_errors_total{job="shop",outbox="outbox"}', values: 0x5 3x24 3+60x90 }
    alert_rule_test:
      - { alertname: KeylaneDatabaseErrors, eval_time: 6m }
      - { alertname: KeylaneDatabaseErrors, eval_time: 29m }
      - alertname: KeylaneDatabaseErrors
        eval_time: 100m
        exp_alerts:
          - exp_labels: { job: shop, outbox: outbox, severity: warning }
            exp_annotations:
              summary: Database calls keep failing.
              description: "Failed calls per second in outbox: 1."
              runbook_url: docs/runbook.md#keylanedatabaseerrors
  - interval: 1m
    input_series:
      - { series: 'keylane_shard_ready{job="shop",outbox="eu",instance="a"}', values: 0x100 }
      - { series: 'keylane_shard_ready{job="shop",outbox="eu",instance="b"}', values: 1x30 0x70 }
      - { series: 'keylane_shard_ready{job="shop",outbox="us",instance="a"}', values: 1x100 }
    alert_rule_test:
      - { alertname: KeylaneShardDown, eval_time: 29m }
      - alertname: KeylaneShardDown
        eval_time: 100m
        exp_alerts:
          - exp_labels: { job: shop, outbox: eu, severity: critical }
            exp_annotations:
              summary: No relay serves this shard.
              description: "No relay in job shop is ready for eu."
              runbook_url: docs/runbook.md#keylanesharddown
  - interval: 1m
    input_series:
      - { series: 'keylane_stalled_since_seconds{job="shop",outbox="outbox",handler="mail",cause="circuit_open"}', values: _x5 60 stale _x23 1500x90 }
      - { series: 'keylane_stalled_since_seconds{job="shop",outbox="outbox",handler="hooks",cause="retrying"}', values: _x5 60 stale _x23 1500x90 }
      - { series: 'keylane_stalled_since_seconds{job="shop",outbox="outbox",handler="books",cause="retrying"}', values: _x5 60 stale _x23 1500x90 }
      - { series: 'keylane_attempts_total{job="shop",outbox="outbox",handler="hooks",outcome="delivered"}', values: 7x120 }
      - { series: 'keylane_attempts_total{job="shop",outbox="outbox",handler="books",outcome="delivered"}', values: 0+60x120 }
    alert_rule_test:
      - { alertname: KeylaneOutage, eval_time: 6m }
      - { alertname: KeylaneOutage, eval_time: 29m }
      - alertname: KeylaneOutage
        eval_time: 100m
        exp_alerts:
          - exp_labels: { job: shop, outbox: outbox, handler: mail, severity: critical }
            exp_annotations:
              summary: The target of a handler is down.
              description: mail, since 1970-01-01 00:25:00 +0000 UTC. `keylane status --table` shows the last error.
              runbook_url: docs/runbook.md#keylaneoutage
      - { alertname: KeylaneNothingDelivered, eval_time: 6m }
      - { alertname: KeylaneNothingDelivered, eval_time: 29m }
      - alertname: KeylaneNothingDelivered
        eval_time: 100m
        exp_alerts:
          - exp_labels: { job: shop, outbox: outbox, handler: hooks, severity: critical }
            exp_annotations:
              summary: A handler keeps failing and delivers nothing.
              description: hooks, since 1970-01-01 00:25:00 +0000 UTC. `keylane status --table` shows the last error.
              runbook_url: docs/runbook.md#keylanenothingdelivered
      - { alertname: KeylaneUndelivered, eval_time: 6m }
      - { alertname: KeylaneUndelivered, eval_time: 29m }
      - alertname: KeylaneUndelivered
        eval_time: 100m
        exp_alerts:
          - exp_labels: { job: shop, outbox: outbox, handler: hooks, severity: warning }
            exp_annotations:
              summary: A retrying, throttled or held record has waited too long.
              description: hooks, since 1970-01-01 00:25:00 +0000 UTC. `keylane status --table` shows the last error.
              runbook_url: docs/runbook.md#keylaneundelivered
          - exp_labels: { job: shop, outbox: outbox, handler: books, severity: warning }
            exp_annotations:
              summary: A retrying, throttled or held record has waited too long.
              description: books, since 1970-01-01 00:25:00 +0000 UTC. `keylane status --table` shows the last error.
              runbook_url: docs/runbook.md#keylaneundelivered
  - interval: 1m
    input_series:
      - { series: 'keylane_stalled_since_seconds{job="shop",outbox="outbox",handler="audit",cause="missing"}', values: _x5 60 stale _x23 1500x90 }
    alert_rule_test:
      - { alertname: KeylaneMissingHandler, eval_time: 6m }
      - { alertname: KeylaneMissingHandler, eval_time: 29m }
      - alertname: KeylaneMissingHandler
        eval_time: 100m
        exp_alerts:
          - exp_labels: { job: shop, outbox: outbox, handler: audit, severity: critical }
            exp_annotations:
              summary: Records wait for a handler that no worker has.
              description: audit of outbox, since 1970-01-01 00:25:00 +0000 UTC. `keylane doctor` shows whether the handler or one of its types is missing.
              runbook_url: docs/runbook.md#keylanemissinghandler
  # The alert lasts until samples return, here after 27 hours.
  - interval: 1m
    external_labels: { outbox_docs: https://docs.example.com }
    input_series:
      - { series: 'keylane_backlog_records{job="shop",outbox="outbox"}', values: 0x5 stale _x1600 0x20 }
      - { series: 'keylane_heartbeats_total{job="shop",outbox="outbox"}', values: 0+12x5 stale }
    alert_rule_test:
      - alertname: KeylaneNoSamples
        eval_time: 26h
        exp_alerts:
          - exp_labels: { job: shop, outbox: outbox, severity: critical }
            exp_annotations:
              summary: No worker samples the backlog.
              description: No worker of outbox in job shop reports its backlog.
              runbook_url: https://docs.example.com/runbook.md#keylanenosamples
      - { alertname: KeylaneNoSamples, eval_time: 27h }
  # A dead letter before the first scrape and one later; a short stall and a long one.
  - interval: 1m
    input_series:
      - { series: 'keylane_consumer_dead_letters_total{job="shop",group="billing",topic="orders"}', values: 1x30 2x30 }
      - { series: 'keylane_consumer_stalled_seconds{job="shop",group="billing",topic="orders",reason="target_away"}', values: 0 30 0x7 10+60x5 0x5 }
    alert_rule_test:
      - alertname: KeylaneConsumerDeadLetters
        eval_time: 2m
        exp_alerts: &letters
          - exp_labels: { job: shop, group: billing, topic: orders, severity: warning }
            exp_annotations:
              summary: A consumer has sent dead letters.
              description: billing gave up on messages of orders within 15 minutes.
              runbook_url: docs/runbook.md#keylaneconsumerdeadletters
      - { alertname: KeylaneConsumerDeadLetters, eval_time: 25m }
      - { alertname: KeylaneConsumerDeadLetters, eval_time: 35m, exp_alerts: *letters }
      - { alertname: KeylaneConsumerStalled, eval_time: 1m }
      - alertname: KeylaneConsumerStalled
        eval_time: 14m
        exp_alerts:
          - exp_labels: { job: shop, group: billing, topic: orders, reason: target_away, severity: critical }
            exp_annotations:
              summary: A consumer is stalled.
              description: "billing is stalled on orders: target_away."
              runbook_url: docs/runbook.md#keylaneconsumerstalled
      - { alertname: KeylaneConsumerStalled, eval_time: 18m }
  - interval: 1m
    input_series:
      - { series: 'keylane_stalled_since_seconds{job="shop",outbox="outbox",handler="hooks",cause="target_unavailable"}', values: 1500x120 }
      - { series: 'keylane_attempts_total{job="shop",outbox="outbox",handler="hooks",outcome="delivered"}', values: 0+60x60 3600x60 }
    alert_rule_test:
      - { alertname: KeylaneOutage, eval_time: 59m }
      - alertname: KeylaneDestinationDown
        eval_time: 59m
        exp_alerts:
          - exp_labels: { job: shop, outbox: outbox, handler: hooks, severity: warning }
            exp_annotations:
              summary: A destination is down, while its handler delivers to others.
              description: hooks, since 1970-01-01 00:25:00 +0000 UTC. `keylane status --table` shows the last error.
              runbook_url: docs/runbook.md#keylanedestinationdown
      - { alertname: KeylaneDestinationDown, eval_time: 68m }
      - alertname: KeylaneOutage
        eval_time: 68m
        exp_alerts:
          - exp_labels: { job: shop, outbox: outbox, handler: hooks, severity: critical }
            exp_annotations:
              summary: The target of a handler is down.
              description: hooks, since 1970-01-01 00:25:00 +0000 UTC. `keylane status --table` shows the last error.
              runbook_url: docs/runbook.md#keylaneoutage
  - interval: 1m
    input_series:
      - { series: 'keylane_alarm_active{job="shop",outbox="outbox",alarm="retries_exhausted"}', values: 0x5 1 0x23 1x70 }
    alert_rule_test:
      - { alertname: KeylaneRetriesExhausted, eval_time: 6m }
      - { alertname: KeylaneOutage, eval_time: 100m }
      - alertname: KeylaneRetriesExhausted
        eval_time: 100m
        exp_alerts:
          - exp_labels: { job: shop, outbox: outbox, severity: warning }
            exp_annotations:
              summary: Records have used up their retries, and are retried slowly.
              description: "In outbox. `keylane failed list --state retrying` lists them."
              runbook_url: docs/runbook.md#keylaneretriesexhausted
  - interval: 1m
    input_series:
      - { series: 'keylane_alarm_active{job="shop",outbox="outbox",alarm="periodic"}', values: 0x5 1 0x23 1x70 }
    alert_rule_test:
      - { alertname: KeylanePeriodic, eval_time: 6m }
      - alertname: KeylanePeriodic
        eval_time: 100m
        exp_alerts:
          - exp_labels: { job: shop, outbox: outbox, severity: critical }
            exp_annotations:
              summary: The tick of a periodic event cannot be scheduled.
              description: "In outbox. The workers' log has the cause."
              runbook_url: docs/runbook.md#keylaneperiodic
