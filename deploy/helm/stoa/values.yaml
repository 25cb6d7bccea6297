# No image is published. Build the repository's Dockerfile and push it to your registry.
image:
  repository: stoa
  # Default: the chart's appVersion. May end in @sha256:DIGEST.
  tag: ""
  # amd64 or arm64: keeps all pods on such machines. Set it in a mixed cluster, unless the image has both architectures.
  architecture: ""
  pullPolicy: IfNotPresent
  # Names of Secrets.
  pullSecrets: []

# The highest cluster version that the image supports. The cluster reaches it when the upgrade is finalized.
clusterVersion: 24

# The ID of a lost cluster that this installation replaces, as 32 hexadecimal digits. Default: a new ID.
clusterId: ""

# Prefix of all object names. Default: the release name, followed by "-stoa" unless it contains that word.
# Fixed after installation.
fullnameOverride: ""
clusterDomain: cluster.local

# Exactly three. Their names and order are fixed after installation. In production, pin each to an availability zone:
#   {name: a, nodeSelector: {topology.kubernetes.io/zone: eu-north-1a}}
# A name with a hyphen and no nodeSelector is pinned to the availability zone of that name or AWS zone ID:
#   {name: eu-north-1a}
# Otherwise the scheduler keeps them apart only while it has room.
zones:
  - name: a
  - name: b
  - name: c
# What two zones must not share: availabilityZone, machine or none. The controller warns if they do.
zoneSeparation: availabilityZone

# The keys from here to `pools` configure the shared pool, and are the defaults of the other pools.

# Nodes per zone, up to 333. The controller scales between the two.
minNodes: 1
maxNodes: 4
# Autoscaling measures usage against the limits. The CPU limit must be whole cores. All rows are in memory, and a node
# rejects writes at 80% of the memory limit.
resources:
  requests: {cpu: 1, memory: 2Gi}
  limits: {cpu: 2, memory: 2Gi}
storage:
  # Default: the cluster's default class. It should have allowVolumeExpansion and WaitForFirstConsumer.
  # Fixed after installation.
  className: ""
  # Size of a new claim. Fixed after installation; raise minSize instead.
  initialSize: 20Gi
  # The controller grows smaller volumes to this size. Default: initialSize.
  minSize: ""
  maxSize: 500Gi
  # A volume that is growAtPercent full grows by growByPercent.
  growAtPercent: 70
  growByPercent: 50
  # How long a pod waits for a lost volume before it gets an empty one, or "never".
  replaceAfter: 5m
nodeSelector: {}
tolerations: []

# Dedicated node pools. Each needs a unique `id` from 1, which determines its node IDs and cannot change:
#   ranking: {id: 1, maxNodes: 8, storage: {maxSize: 1Ti}}
pools: {}

# Added to every node's configuration file (docs/reference/configuration.md). A change restarts the nodes zone by zone.
#   capacity: {read_p99_ms: 3}
#   connections: {native_max: 65536, http_max: 32768}
config: {}

# Settings of all node pods.
node:
  # Grants SYS_NICE and IPC_LOCK, so that reads take priority on a busy core and code stays in memory. The namespace
  # must allow the "privileged" Pod Security profile.
  lowLatencyCapabilities: false
  priorityClassName: ""
  podAnnotations: {}
  podLabels: {}
  serviceAccountAnnotations: {}
  extraEnv: []
  extraEnvFrom: []
  extraVolumes: []
  extraVolumeMounts: []

# `controller`, `backup`, `archiver`, `ingest`, `join` and `toolbox` also accept nodeSelector, tolerations, and the keys
# of `node` from priorityClassName on.
controller:
  # A paused controller only renews certificates. The nodes keep serving.
  paused: false
  # One is active and the others stand by.
  replicas: 1
  resources:
    requests: {cpu: 20m, memory: 64Mi}
    limits: {memory: 128Mi}

# Durations are a whole number followed by s, m, h or d.
upgrade:
  # How long a restarted node must be ready before the next one stops.
  minReady: 30s
  # When a rollout that makes no progress is reported.
  stalledAfter: 5m
  # How long a completed upgrade can be rolled back before the cluster version rises, or "never".
  finalizeAfter: 72h

tls:
  # A Secret with a CA's tls.crt and tls.key, for example from cert-manager. Default: the controller creates a CA.
  caSecret: ""
  # Nodes present that CA's chain, so that HTTP clients need only your root. Leave it off if another Stoa cluster's
  # ca.pem has a CA above this one: that cluster would take these nodes for its own.
  serveChain: false
  # Certificates are renewed after two thirds of this. At least five times trustDelay.
  validity: 90d
  # How long a new CA is distributed before it signs certificates. Federated clusters must synchronize in this time.
  trustDelay: 10m
  # Additional DNS names for the nodes' certificates.
  extraHosts: []
  # Principals that get a certificate, each in the Secret FULLNAME-client-PRINCIPAL. The chart adds admin and those of
  # the enabled components.
  clients: [app]
  # "optional" lets native clients connect with only ca.pem and an API key or token. A change restarts the nodes.
  clientCertificates: required

rbac:
  # Lets the controller read PersistentVolumes and Nodes, to move pods off machines that Karpenter removes, check
  # zoneSeparation, and recognize a local volume whose machine is gone.
  clusterRole: true

logging:
  # STOA_LOG, such as "warn,stoa=debug".
  filter: ""
  # text or json.
  format: text

# For all pods. Set the IDs to null on platforms that assign them.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}

# Restricts incoming traffic. The lists hold NetworkPolicy peers. The release's own pods can always reach the nodes.
networkPolicy:
  enabled: true
  # May use the native protocol (7001) and HTTPS (8080). Default: pods in this namespace.
  clients:
    - podSelector: {}
  # May use HTTPS and read the controller's metrics. Default: all pods, including Prometheus and ingress controllers.
  httpClients:
    - namespaceSelector: {}
  # May use only the native protocol: the nodes, join jobs and clients of the federation's other clusters.
  federation: []

# The Service for the HTTP API and the console. Each zone also has its own, FULLNAME-zone-ZONE.
service:
  # Sends callers to nodes in their availability zone while any is ready. Needs Kubernetes 1.31.
  preferSameZone: true
  annotations: {}

# An internal load balancer, FULLNAME-seeds, through which native clients outside Kubernetes find the nodes.
# They must also be able to reach the pods' addresses.
seedService:
  # CIDR blocks of those clients and of the load balancer. They may connect to TCP port 7001 of all nodes.
  # Without any, there is no load balancer.
  networks: []
  # Added to those that make it internal on AWS, Google Cloud and Azure.
  annotations: {}

ingress:
  # Also raises the default of config.http.drain_s to 30, which restarts the nodes.
  enabled: false
  className: ""
  host: ""
  # A Secret with the certificate for `host`.
  tlsSecret: ""
  annotations: {}

# Needs the Prometheus Operator.
serviceMonitor:
  enabled: false
  # Labels by which your Prometheus selects ServiceMonitors.
  labels: {}
  interval: 15s
  # A Secret with an API key under "api-key". Default: Prometheus gets a certificate for the principal "prometheus".
  apiKeySecret: ""

# Needs serviceMonitor.
alerts:
  enabled: false
  # Labels by which your Prometheus selects PrometheusRules.
  labels: {}
  # Names of alerts to leave out.
  disabled: []

backup:
  enabled: false
  schedule: "0 3 * * *"
  timeZone: Etc/UTC
  # s3://BUCKET/PATH, or a directory under one of extraVolumeMounts. The nodes keep their external record there, with
  # the job's key and S3 credentials, so a change restarts them. A directory must also be under node.extraVolumeMounts.
  destination: ""
  keepDays: 30
  # A Secret with the encryption key under "key". Default: no encryption.
  keySecret: ""
  # A backup that takes longer is stopped, so that it cannot block the following ones.
  deadlineSeconds: 43200
  # More options of `stoa backup`.
  extraArgs: []
  resources:
    requests: {cpu: 500m, memory: 512Mi}
    limits: {memory: 2Gi}

# An idle pod with the CLI, the Python package, the administrator's certificate and the backup key, for `kubectl exec`.
toolbox:
  enabled: false
  resources:
    requests: {cpu: 20m, memory: 256Mi}
    limits: {memory: 4Gi}

# Copies feature groups with `history` to Delta Lake tables.
archiver:
  enabled: false
  # s3://BUCKET/PATH, or a directory under one of extraVolumeMounts.
  destination: ""
  principal: archiver
  # A second one stands by.
  replicas: 1
  # More options of `stoa archive`.
  extraArgs: []
  resources:
    requests: {cpu: 500m, memory: 1Gi}
    limits: {memory: 4Gi}

# Kafka workers.
ingest:
  enabled: false
  # HOST:PORT of brokers. Default: bootstrap.servers in configSecret.
  brokers: []
  # A Secret with Kafka client properties under "client.properties". All its keys are mounted in /etc/stoa/kafka.
  configSecret: ""
  # PROJECT/NAME of the sources to run. Default: all that the principal may write.
  sources: []
  principal: ingest
  # With autoscaling, the minimum.
  replicas: 1
  # Needs KEDA and serviceMonitor.
  autoscaling:
    enabled: false
    # Workers beyond the number of Kafka partitions are idle.
    maxReplicas: 8
    # Target number of unread records per worker.
    lagPerWorker: 100000
    # The Prometheus that scrapes the nodes.
    prometheusUrl: ""
    # KEDA's credentials for it: {name: NAME}, or {name: NAME, kind: ClusterTriggerAuthentication}.
    authenticationRef: {}
    # More metadata of the Prometheus trigger, such as awsRegion, authModes or customHeaders.
    metadata: {}
  # More options of `stoa ingest`.
  extraArgs: []
  resources:
    requests: {cpu: 500m, memory: 512Mi}
    limits: {memory: 2Gi}

# A job that makes this cluster a member of a federation, unless it is one. The home cluster does not need it.
join:
  enabled: false
  # This cluster's name in the federation.
  name: ""
  # HOST:PORT of nodes of the home cluster.
  homeSeeds: []
  # A Secret with the home cluster's ca.pem, client-admin.pem and client-admin.key. Delete it after the join.
  homeSecret: ""
  # The home cluster's name, which the first join sets. Default: "home".
  homeName: ""
  # HOST:PORT through which other clusters find this one. Default: the DNS names of its first three pods.
  advertise: []
  resources:
    requests: {cpu: 20m, memory: 64Mi}
    limits: {memory: 1Gi}
