# Makes the Prometheus Operator scrape the relays of ../kubernetes/relay.yaml. Add the labels that the
# podMonitorSelector of your Prometheus asks for.
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: keylane-relay
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: keylane-relay
  podMetricsEndpoints:
    - port: health
      path: /metrics
      interval: 15s
