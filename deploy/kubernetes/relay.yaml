# Two replicas of the relay, and a Job that migrates and publishes its routes each time this file is applied.
# The Secret is not part of it, so that applying it never replaces your credentials. Create that once:
#
#   kubectl create secret generic keylane-relay --from-env-file=relay.env    # with a line RELAY_DATABASE_URL=postgres://...
apiVersion: v1
kind: ConfigMap
metadata:
  name: keylane-relay
data:
  keylane.toml: |
    [relay]
    database_url = "${RELAY_DATABASE_URL}"
    health = "0.0.0.0:9090"
    log = "json"

    [relay.kafka]
    brokers = "kafka:9092"
    source = "/shop"

    [[relay.route]]
    events = ["order.placed", "order.paid"]
    to = "orders"
---
apiVersion: batch/v1
kind: Job
metadata:
  name: keylane-relay-migrate
spec:
  backoffLimit: 5
  # The template of a Job is immutable, and a finished Job does not run again. Deleting it lets the next apply do both.
  ttlSecondsAfterFinished: 60
  template:
    metadata:
      labels:
        app.kubernetes.io/name: keylane-relay-migrate
    spec:
      restartPolicy: Never
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: migrate
          image: keylane:0.3.0
          # Creates the tables and registers the relay, so that producers can schedule before it runs.
          args: ["migrate", "--config", "/etc/keylane/keylane.toml"]
          envFrom:
            - secretRef:
                name: keylane-relay
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: ["ALL"]
          volumeMounts:
            - name: config
              mountPath: /etc/keylane
              readOnly: true
      volumes:
        - name: config
          configMap:
            name: keylane-relay
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: keylane-relay
  labels:
    app.kubernetes.io/name: keylane-relay
spec:
  replicas: 2
  selector:
    matchLabels:
      app.kubernetes.io/name: keylane-relay
  # New replicas join before old ones leave: partitions move, and no record waits.
  strategy:
    type: RollingUpdate
    rollingUpdate:
      maxSurge: 1
      maxUnavailable: 0
  template:
    metadata:
      labels:
        app.kubernetes.io/name: keylane-relay
      # For a Prometheus that discovers pods by annotation. The Prometheus Operator needs ../prometheus/pod-monitor.yaml.
      annotations:
        prometheus.io/scrape: "true"
        prometheus.io/port: "9090"
        prometheus.io/path: /metrics
    spec:
      # Covers cluster.graceful_shutdown_timeout (15 s), twice database.call_timeout (5 s) if the database is
      # unavailable, and a margin. A pod that is killed sooner loses nothing, but its partitions wait until it is
      # evicted, for up to cluster.stale_instance_timeout (30 s).
      terminationGracePeriodSeconds: 30
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: relay
          image: keylane:0.3.0
          args: ["relay", "--config", "/etc/keylane/keylane.toml"]
          envFrom:
            - secretRef:
                name: keylane-relay
          ports:
            - name: health
              containerPort: 9090
          # Fails only if the workers have died. It passes during a database or Kafka outage, when a restart
          # would not help.
          livenessProbe:
            httpGet:
              path: /health/live
              port: health
            periodSeconds: 10
            timeoutSeconds: 3
            failureThreshold: 3
          # Holds a rollout back until the new replica has joined. A relay serves no other traffic.
          readinessProbe:
            httpGet:
              path: /health/ready
              port: health
            periodSeconds: 5
            timeoutSeconds: 3
            failureThreshold: 3
          resources:
            requests:
              cpu: 100m
              memory: 64Mi
            limits:
              # relay.kafka.queue_bytes and delivery.max_in_flight_bytes, doubled during a reload.
              memory: 512Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: ["ALL"]
          volumeMounts:
            - name: config
              mountPath: /etc/keylane
              readOnly: true
      volumes:
        - name: config
          configMap:
            name: keylane-relay
---
# Keeps one replica running while nodes are drained, so delivery continues.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: keylane-relay
spec:
  minAvailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: keylane-relay
