# See docs/operate/kubernetes.md.

image:
  # The repository that holds your Millrace image.
  repository: ""
  # Default: the chart's appVersion. To pin a digest, write TAG@sha256:DIGEST.
  tag: ""
  pullPolicy: IfNotPresent
  # Example: [{name: registry-login}]
  pullSecrets: []

# 1 for a standalone node; 3 or 5 for a cluster.
nodes: 1
# Bucket for records, such as s3://BUCKET/PREFIX?region=NAME. If empty, records are stored on the nodes' volumes.
store: ""
# disk, or store for a standalone node that keeps everything in the bucket and has no volume.
metadata: disk

# Further settings of `millrace server`, for all pods; caches get those that apply to them.
# Example: {audit: millrace-audit, cache-bytes: 1GiB}
settings: {}
# Environment of all pods, such as the store's credentials. Example: envFrom: [{secretRef: {name: bucket}}]
env: []
envFrom: []
# For files that settings refer to, such as limits and init-file.
volumes: []
volumeMounts: []

persistence:
  size: 20Gi
  # Default: the default storage class.
  storageClass: ""

restore:
  # URL of a backup target, for a new release. While it is set, a Job restores the backup and no node runs.
  from: ""
  # "revoke" or "keep" the backup's access tokens. Required if it has any, because some may have been revoked since.
  tokens: ""
  # Further flags of `millrace restore`. Example: ["--at=2026-01-31T12:00:00Z"]
  args: []

auth:
  # Require access tokens.
  enabled: true
  # Secret with the root token under the key root-token. If empty, the chart generates one.
  existingSecret: ""

tls:
  # Secret with tls.crt and tls.key, which enables TLS for clients.
  existingSecret: ""

# A private CA that verifies the other clusters of the account, instead of the system's CAs. The other settings for
# locations go in settings. Example: settings: {location: eu, home-grace: 3d}
locationCa:
  # Either a Secret or a ConfigMap.
  existingSecret: ""
  existingConfigMap: ""
  # The key with the PEM certificates. No other key is mounted.
  key: ca.crt

cluster:
  tls:
    # Mutual TLS between nodes. Without it, anyone who can reach the pods is an operator.
    enabled: true
    # Secret with ca.crt, tls.crt and tls.key. If empty, the chart generates a CA and a certificate.
    existingSecret: ""
    # Increase it to renew the generated certificate.
    serial: 1
  # Node ID of each pod, in order. Default: 1, 2, 3 and so on. Set it to replace a node whose volume was lost.
  nodeIds: []
  # required or preferred: one node per machine, and even spread across zones.
  spreadHosts: required
  spreadZones: preferred
  # Minimum time from a node's start until it counts as ready, and an update or a drain may stop the next one.
  readyDelaySeconds: 15
  # Upgrade even if the rolling restart would interrupt the quorum because a node is down.
  allowQuorumLoss: false
  # DNS domain of the Kubernetes cluster.
  domain: cluster.local

frontends:
  enabled: false
  minReplicas: 2
  maxReplicas: 6
  # Targets of the HorizontalPodAutoscaler.
  metrics:
    - type: Resource
      resource:
        name: cpu
        target: {type: Utilization, averageUtilization: 70}
  resources:
    requests: {cpu: "1", memory: 1Gi}

workers:
  enabled: false
  # What follows the metric millrace_workers_wanted:
  #   hpa: a HorizontalPodAutoscaler, which needs an adapter for external metrics
  #   keda: a ScaledObject, which needs KEDA and prometheusUrl, and allows minReplicas: 0
  #   none: nothing; minReplicas workers run
  autoscaler: hpa
  # For KEDA. Example: http://prometheus-operated.monitoring:9090
  prometheusUrl: ""
  minReplicas: 1
  maxReplicas: 10
  # Settings that differ from those of the nodes. Example: {tasks: none}
  settings: {}
  resources:
    requests: {cpu: "1", memory: 1Gi}

caches:
  # Requires store.
  enabled: false
  # A multiple of the number of zones.
  replicas: 3
  # required or preferred: even spread across zones.
  spreadZones: required
  # Example: {cache-bytes: 3GiB}. By default, half of the memory limit is used for pages.
  settings: {}
  # Replaces the common envFrom, for example with read-only credentials.
  envFrom: []
  resources:
    requests: {cpu: 500m, memory: 4Gi}
    limits: {memory: 4Gi}

# Of each node. With limits.memory, 256Mi or more, a node sizes its caches and buffers to fit; so do frontends and
# workers. See "Memory" in docs/reference/configuration.md.
resources:
  requests: {cpu: 500m, memory: 1Gi}

# Listen on IPv6 as well as IPv4. Required if pods have IPv6 addresses.
ipv6: false

service:
  type: ClusterIP
  port: 8080
  annotations: {}

serviceAccount:
  # For example, the cloud role that may use the bucket.
  annotations: {}

serviceMonitor:
  # Requires the Prometheus Operator.
  enabled: false
  labels: {}
  # Further fields of the endpoint, such as interval, authorization and tlsConfig.
  endpoint: {}

prometheusRule:
  # Alerts for this release. Requires serviceMonitor.enabled.
  enabled: false
  labels: {}

grafanaDashboard:
  # A ConfigMap for Grafana's dashboard sidecar. The dashboard covers all releases, so enable it in one.
  enabled: false
  # The labels that the sidecar looks for. Default: grafana_dashboard: "1".
  labels: {}
  # For example, the folder.
  annotations: {}

# Of all pods.
podAnnotations: {}
podLabels: {}
nodeSelector: {}
tolerations: []
priorityClassName: ""
# Must cover 5 s for load balancers, stop-timeout (10 s), append-timeout (30 s) and leaving the cluster (12 s).
terminationGracePeriodSeconds: 60
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
