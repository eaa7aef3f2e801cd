# docs/operations/kubernetes.md describes how to install, scale and restore.

image:
  # Required. The chart of a release names the release's image.
  repository: ""
  # Default: the chart's appVersion.
  tag: ""
  pullSecrets: []

# Number of nodes. Before you lower it, drain and remove the last nodes.
replicas: 3

# Secret with tls.crt, tls.key and ca.crt. Default: RELEASE-tls.
tlsSecret: ""
# Secret whose entry `key` is the first administrator's key. Default: RELEASE-admin.
adminKeySecret: ""

# Further options of `proffer serve`, such as `shards: 8`, or `trusted-proxies: [10.0.0.0/8]` behind an ingress.
# An option whose value is null or empty is left out.
options: {}

# The address on which the nodes listen. Use "[::]" in an IPv6 cluster.
listenHost: 0.0.0.0

# A node keeps its data in memory, and refuses new data at 90 % of the limit.
# 16Gi holds one tenant's default quotas of profiles (8 GiB) and of answers for retries (2 GiB).
resources:
  requests: {cpu: "2", memory: 16Gi}
  limits: {memory: 16Gi}

storage:
  # To change the size later, follow "Enlarge the volumes" in docs/operations/kubernetes.md.
  size: 50Gi
  # Default: the cluster's default storage class.
  className: ""

nodeSelector: {}
tolerations: []
podAnnotations: {}

# Further volumes of the nodes, for options that name a file, such as `jwks`.
extraVolumes: []
extraVolumeMounts: []

networkPolicy:
  enabled: true
  # NetworkPolicy peers that may call the clients' port. Empty allows all.
  clients: []
  # Peers that may call the operators' port, such as Prometheus. The chart's jobs and `kubectl port-forward` always may.
  operators: []

# Scraping by the Prometheus Operator, as the job `proffer` that ops/alerts.yaml expects.
podMonitor:
  enabled: false
  # Secret whose entry `key` has the role `monitor`.
  keySecret: ""
  labels: {}

backup:
  enabled: true
  schedule: "17 3 * * *"
  # Number of backups to keep.
  keep: 7
  # Secret whose entry `key` has the role `operator`. Default: adminKeySecret.
  keySecret: ""
  # The schedule for saving erasures and opt-outs, which a restore applies on top of the backup.
  consentSchedule: "*/5 * * * *"
  # For each tenant, the Secret whose entry `key` may export its opt-outs. Empty means adminKeySecret.
  tenants: {default: ""}
  storage: {size: 100Gi, className: ""}

restore:
  # Name of a file on the backup volume. While it is set, no node runs, and a job restores the file into the first node's volume.
  file: ""
  # Name of a file on the backup volume. A job restores it into a scratch volume, while the nodes keep running.
  verify: ""
  # Files of the consent job that were never written, such as [opt-outs-acme.ndjson]. Any other missing file fails the job.
  without: []
  # Confirms that the StatefulSet and its claims are gone. `file` needs it under Argo CD and `helm template`, which cannot check that.
  nodesDeleted: false

# Continuous exports of the decision log to S3, by name:
#   lake:
#     to: s3://acme-lake/proffer
#     keySecret: lake-key          # its entry `key` has the role `customer-reader`
#     format: parquet              # optional; or ndjson
#     envSecret: lake-aws          # optional: a Secret with AWS_* variables
#     serviceAccountName: lake     # optional: for the pod's own cloud role
exports: {}

# Resources of the backup, export and `restore.verify` jobs. A restore gets the resources of a node.
jobResources:
  requests: {cpu: 100m, memory: 512Mi}
