# Alert rules for services that use keylane-consumer with its feature `metrics`.
groups:
  - name: keylane-consumer
    rules:
      - alert: KeylaneConsumerDeadLetters
        # The second term finds letters that a new process sent before its first scrape.
        expr: |
          sum by (job, group, topic) (
            increase(keylane_consumer_dead_letters_total[15m]) > 0
            or (keylane_consumer_dead_letters_total > 0 unless keylane_consumer_dead_letters_total offset 15m)
          )
        labels: { severity: warning }
        annotations:
          summary: A consumer has sent dead letters.
          description: "{{ $labels.group }} gave up on messages of {{ $labels.topic }} within 15 minutes."
          runbook_url: '{{ or $externalLabels.outbox_docs "docs" }}/runbook.md#keylaneconsumerdeadletters'
      - alert: KeylaneConsumerStalled
        expr: max by (job, group, topic, reason) (keylane_consumer_stalled_seconds) > 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: A consumer is stalled.
          description: "{{ $labels.group }} is stalled on {{ $labels.topic }}: {{ $labels.reason }}."
          runbook_url: '{{ or $externalLabels.outbox_docs "docs" }}/runbook.md#keylaneconsumerstalled'
