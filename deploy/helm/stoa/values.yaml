# docs/site/references.py generates docs/reference/helm-values.md from this file. Lines that start with "##" are its
# headings and text, and every other comment describes the value below it.

### Image and cluster
##
## The image is in no public registry, so [push it to yours](docs/operations/kubernetes.md#install).
##
## As a subchart, the chart also accepts `enabled`, for the parent's `condition`.

image:
  # The image's name, without a tag.
  repository: stoa
  # If empty, the chart's `appVersion`. It may end in `@sha256:DIGEST`.
  tag: ""
  # Keeps all pods on machines of this architecture. Set it in a mixed cluster, unless the image has both.
  architecture: ""
  # The `imagePullPolicy` of all containers.
  pullPolicy: IfNotPresent
  # Names of Secrets with registry credentials.
  pullSecrets: []

# The highest cluster version that the image supports. The cluster reaches it when the upgrade is finalized.
clusterVersion: 25

# The ID of a lost cluster that this installation replaces, as 32 hexadecimal digits. If empty, the cluster gets a new ID.
clusterId: ""

# The prefix of all object names. If empty, the release name, followed by `-stoa` unless it contains that word.
# At most 43 characters. Fixed after installation.
fullnameOverride: ""
# The DNS domain of the Kubernetes cluster.
clusterDomain: cluster.local

### Zones and storage
##
## Unless each zone is pinned to an availability zone, separating them is only a scheduling preference: when an availability
## zone is full, a new pod and its volume go to another, which then holds two replicas of some partitions. The controller
## reports that as `ZonesNotSeparated`.
##
## To pin zones after installation, keep their names, and give each a `nodeSelector` for **the availability zone where its
## pods already run**. Then [replace the volume](docs/operations/kubernetes.md#volumes) of any misplaced node.
##
## Both of these entries pin a zone, and let applications set `STOA_ZONE=eu-north-1a`:
##
## - `{name: eu-north-1a}`. A name with a hyphen and no `nodeSelector` selects the availability zone or AWS zone ID of
##   that name.
## - `{name: a, nodeSelector: {topology.kubernetes.io/zone: eu-north-1a}}`. Zone `a` gets the
##   [alias](docs/reference/configuration.md#zone-names) `eu-north-1a`.
##
## Kubernetes 1.35 copies the zone label to pods, so an application can take `STOA_ZONE` from
## `valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}`.
##
## The values from `minNodes` to `tolerations` configure the shared pool, and are the defaults of the other pools.

# Exactly three zones. Their names and order are fixed after installation.
zones:
  - name: a
  - name: b
  - name: c
# What two zones must not share. The controller warns if they do. Use `machine` if you have fewer than three
# availability zones, and `none` on a single machine.
zoneSeparation: availabilityZone

# The controller never scales a zone below this number of nodes.
minNodes: 1
# The controller never scales a zone above this number of nodes.
maxNodes: 4
# Each node's resources. Autoscaling measures usage against the limits, and the CPU limit must be whole cores. All rows
# are in memory, and a node rejects writes at 80% of the memory limit.
resources:
  requests: {cpu: 1, memory: 2Gi}
  limits: {cpu: 2, memory: 2Gi}
storage:
  # If empty, the default storage class. It should have `allowVolumeExpansion` and `WaitForFirstConsumer`.
  # Fixed after installation.
  className: ""
  # The size of a new claim. Fixed after installation: raise `minSize` instead.
  initialSize: 20Gi
  # The controller grows smaller volumes to this size. If empty, `initialSize`.
  minSize: ""
  # Volumes do not grow beyond this size.
  maxSize: 500Gi
  # A volume grows when it is this full.
  growAtPercent: 70
  # How much a volume grows at a time.
  growByPercent: 50
  # How long a pod waits for a lost volume before it gets an empty one, or `never`.
  replaceAfter: 5m
# Labels of the machines on which nodes may run.
nodeSelector: {}
# Tolerations of the node pods.
tolerations: []

# Dedicated node pools, such as `ranking: {id: 1, maxNodes: 8, storage: {maxSize: 1Ti}}`. Each needs a unique `id` from
# 1 to 999, which determines its node IDs and cannot change.
pools: {}

### Node configuration
##
## `config` is stored in a pod annotation, so keep secrets out of it. Write `${NAME}` instead, and set that variable from
## a Secret with `node.extraEnv`. Constraints between keys, such as those on Raft timing, are checked only when the first
## node restarts.

# Keys of the [configuration file](docs/reference/configuration.md), such as `capacity: {read_p99_ms: 3}`. The chart
# sets those for identity, addresses, TLS, guests and node counts. A change restarts the nodes zone by zone.
config: {}

### Pod settings
##
## These values apply to the node pods. `controller`, `backup`, `archiver`, `ingest`, `join` and `toolbox` accept the same
## keys, except `lowLatencyCapabilities`, and also `nodeSelector` and `tolerations`. Controllers, archivers and Kafka
## workers each prefer different availability zones.
##
## All pods meet the restricted Pod Security profile unless you set `node.lowLatencyCapabilities`. Kubernetes does not pass
## added capabilities to a non-root process, so that option runs a copy of the binary with file capabilities, and sets
## `allowPrivilegeEscalation`. The user and the read-only root stay the same. Your image builder must preserve extended
## attributes; otherwise the node logs what it lacks and keeps running.

node:
  # Grants `SYS_NICE` and `IPC_LOCK`, so that reads take priority on a busy core and code stays in memory. The namespace
  # must allow the `privileged` Pod Security profile.
  lowLatencyCapabilities: false
  # The pods' priority class.
  priorityClassName: ""
  # Annotations of the pods.
  podAnnotations: {}
  # Labels of the pods.
  podLabels: {}
  # Annotations of the service account, for example an IAM role. Each component has its own account, such as `stoa-node`.
  serviceAccountAnnotations: {}
  # More entries of the container's `env`.
  extraEnv: []
  # More entries of the container's `envFrom`.
  extraEnvFrom: []
  # More volumes, for example with files that `config` refers to.
  extraVolumes: []
  # Where to mount those volumes.
  extraVolumeMounts: []

### Controller and upgrades
##
## A duration is a whole number followed by `s`, `m`, `h` or `d`.

controller:
  # A paused controller only renews certificates. The nodes keep serving.
  paused: false
  # One controller is active, and the others stand by.
  replicas: 1
  # Each controller's resources.
  resources:
    requests: {cpu: 20m, memory: 64Mi}
    limits: {memory: 128Mi}

upgrade:
  # How long a restarted node must be ready before the next one stops.
  minReady: 30s
  # A rollout that makes no progress for this long is reported.
  stalledAfter: 5m
  # How long a completed upgrade can be rolled back before the cluster version rises, or `never`.
  finalizeAfter: 72h

### Certificates

tls:
  # A Secret with a CA's `tls.crt` and `tls.key`, for example from cert-manager. If empty, the controller creates a CA.
  caSecret: ""
  # Nodes present that CA's chain, so that HTTP clients need only your root. Leave it off if another Stoa cluster's
  # `ca.pem` has a CA above this one: that cluster would take these nodes for its own.
  serveChain: false
  # Certificates are renewed after two thirds of this time. It must be at least five times `trustDelay`.
  validity: 90d
  # How long a new CA is distributed before it signs certificates. Federated clusters must synchronize in this time.
  trustDelay: 10m
  # More DNS names for the nodes' certificates, which already cover the HTTP Services.
  extraHosts: []
  # Principals that get a certificate, each in the Secret `stoa-client-PRINCIPAL`. The chart adds `admin` and the
  # principals of the enabled components.
  clients: [app]
  # With `optional`, native clients can connect with only `ca.pem` and an API key or token. A change restarts the nodes.
  clientCertificates: required

### Permissions and logs

rbac:
  # Lets the controller read PersistentVolumes and Nodes. It needs them to move pods off machines that Karpenter removes,
  # and to recognize a local volume whose machine is gone. Without them, it knows availability zones only from `zones`.
  clusterRole: true

logging:
  # The value of `STOA_LOG`, such as `warn,stoa=debug`.
  filter: ""
  # The value of `STOA_LOG_FORMAT`.
  format: text

# The security context of all pods. Set the IDs to null on platforms that assign them.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}

### Network policies
##
## The lists below hold NetworkPolicy peers, as in [this example](docs/operations/kubernetes.md#connect-applications).

networkPolicy:
  # Restricts incoming traffic, but not outgoing traffic. The release's own pods can always reach the nodes.
  enabled: true
  # Who may use the native protocol (7001) and HTTPS (8080). By default, the pods in this namespace.
  clients:
    - podSelector: {}
  # Who may use HTTPS and read the controller's metrics. By default all pods, including Prometheus and ingress controllers.
  httpClients:
    - namespaceSelector: {}
  # Who may use only the native protocol: the nodes, join jobs and clients of the federation's other clusters.
  federation: []

### Services
##
## | Service | Use |
## |---|---|
## | `stoa` | The HTTP API and the console |
## | `stoa-zone-a`, and so on | The HTTP API of one zone. It does not fail over, so give clients all three, their own first. |
## | `stoa-nodes` | The native protocol and metrics. It is headless. |
## | `stoa-seeds` | An internal load balancer through which native clients outside Kubernetes find the nodes |

service:
  # `stoa` sends callers to nodes in their availability zone while any is ready. It needs Kubernetes 1.31. Turn it off if
  # most callers run in one zone.
  preferSameZone: true
  # Annotations of the Service `stoa` only.
  annotations: {}

seedService:
  # CIDR blocks of the [outside clients](docs/operations/kubernetes.md#clients-outside-kubernetes) and of the load
  # balancer. They may connect to TCP port 7001 of all nodes, and the clients must be able to reach the pods' addresses.
  # If empty, there is no `stoa-seeds`.
  networks: []
  # Added to the annotations that make the load balancer internal on AWS, Google Cloud and Azure.
  annotations: {}

### Ingress
##
## The ingress carries the HTTP API and the console, not the native protocol. Callers need an API key or token. Configure
## your ingress controller to reach the nodes with **TLS 1.3**, and to use sticky sessions for the console. For a load
## balancer outside the cluster, add an `ipBlock` to `networkPolicy.httpClients`.
##
## The chart's annotations make these controllers use only HTTPS, from callers and to the nodes: AWS Load Balancer
## Controller, Azure Application Gateway, Contour, GKE, ingress-nginx, Kong and Traefik. With another, configure both yourself.
## If a controller's port 80 stays open, a caller that uses `http://` has sent its key before it is refused or redirected.
##
## Traefik and Application Gateway verify the nodes' certificates, so they also need the cluster's CA and a name from those
## certificates. Give Traefik a `ServersTransport`, and Application Gateway (v2 only) the annotations
## `appgw-trusted-root-certificate` and `backend-hostname`. Application Gateway serves plain HTTP while `tlsSecret` names a
## Secret that does not exist, so create that first.
##
## A load balancer keeps sending requests to a terminating pod for a while. With an ingress, `config.http.drain_s` therefore
## defaults to 30, and each node's restart takes that much longer. Raise it if restarts still cause 502 or 504.

ingress:
  # Creates the Ingress. This restarts the nodes, unless you have set `config.http.drain_s`.
  enabled: false
  # The ingress class.
  className: ""
  # The public host name. Required.
  host: ""
  # A Secret with the certificate for `host`.
  tlsSecret: ""
  # Lets the ingress controller accept plain HTTP, for a proxy in front of it that terminates TLS.
  allowHttp: false
  # More annotations for your ingress controller. Some controllers read `service.annotations` instead.
  annotations: {}

### Monitoring
##
## Like any certificate, the one for Prometheus has full access to open projects. To avoid that, set
## `serviceMonitor.apiKeySecret` to an API key of an empty project, and list it in
## [`config.http.metrics_readers`](docs/operations/monitoring.md#who-sees-which-metrics).

serviceMonitor:
  # Creates the jobs `stoa` and `stoa-controller`, with the pod name as `instance`. It needs the Prometheus Operator.
  enabled: false
  # Labels by which your Prometheus selects ServiceMonitors.
  labels: {}
  # The scrape interval.
  interval: 15s
  # A Secret with an API key under `api-key`. If empty, Prometheus gets a certificate for the principal `prometheus`.
  apiKeySecret: ""

alerts:
  # Installs the [standard alerts](docs/operations/runbook.md) for this release. It adds `StoaControllerDown` and
  # `StoaControllerWarning`, which fire after 10 minutes without an active controller, or with a controller warning.
  # It needs `serviceMonitor`.
  enabled: false
  # Labels by which your Prometheus selects PrometheusRules.
  labels: {}
  # Names of alerts to leave out. List `StoaBackupOld` unless you back up daily, and `StoaCertificateEnds` if
  # `tls.validity` is 42 days or less.
  disabled: []
  # Where your copy of the runbook is. Each alert then has a `runbook_url` that leads to its section.
  runbookUrl: ""

### Backups
##
## ```yaml
## backup:
##   enabled: true
##   destination: s3://backups/stoa
##   keySecret: backup-key
##   extraEnv: [{name: AWS_REGION, value: eu-north-1}]
##   serviceAccountAnnotations: {eks.amazonaws.com/role-arn: "arn:aws:iam::111122223333:role/stoa-backup"}
## ```
##
## For [access keys](docs/reference/object-storage.md#credentials), use `extraEnvFrom: [{secretRef: {name: s3}}]`. For a
## directory, mount a `ReadWriteMany` claim that you have created. No node starts while it cannot be mounted.
##
## ```yaml
## backup:
##   enabled: true
##   destination: /backups/stoa
##   keySecret: backup-key
##   extraVolumes: [{name: backups, persistentVolumeClaim: {claimName: backups}}]
##   extraVolumeMounts: [{name: backups, mountPath: /backups}]
## node:
##   extraVolumes: [{name: backups, persistentVolumeClaim: {claimName: backups}}]
##   extraVolumeMounts: [{name: backups, mountPath: /backups}]
## ```
##
## The nodes keep the [external record](docs/operations/backup.md#the-external-record) at `backup.destination`, so setting
## it restarts them zone by zone. They get the job's key and, for S3, its `AWS_*` and `STOA_S3_*` variables, `extraEnvFrom`,
## mounted Secrets and ConfigMaps, and service account annotations. An IAM role must therefore trust both `stoa-backup` and
## `stoa-node`. If you set `config.external_record`, they get nothing from the job. The chart refuses a directory that the
## nodes do not mount, unless you keep the record elsewhere or decline it with `config: {external_record: {}}`.

backup:
  # Creates a CronJob that runs [`stoa backup`](docs/operations/backup.md) as `admin`.
  enabled: false
  # The schedule, in cron format.
  schedule: "0 3 * * *"
  # The time zone of the schedule.
  timeZone: Etc/UTC
  # `s3://BUCKET/PATH`, or a directory under one of `extraVolumeMounts`.
  destination: ""
  # How many days backups are kept.
  keepDays: 30
  # A Secret with the [encryption key](docs/operations/kubernetes.md#back-up) under `key`. Required with a destination.
  keySecret: ""
  # Allows a destination without a key. Anyone who can read the backups can then read every row.
  allowUnencrypted: false
  # A backup that takes longer is stopped, so that it cannot block the following ones.
  deadlineSeconds: 43200
  # More options of `stoa backup`.
  extraArgs: []
  # The job's resources.
  resources:
    requests: {cpu: 500m, memory: 512Mi}
    limits: {memory: 2Gi}

### Toolbox

toolbox:
  # Runs an idle pod for `kubectl exec`, with the CLI, the Python package, the administrator's certificate and the
  # backup key.
  enabled: false
  # The pod's resources.
  resources:
    requests: {cpu: 20m, memory: 256Mi}
    limits: {memory: 4Gi}

### Archiver

archiver:
  # Runs the [archiver](docs/guides/history.md#run-the-archiver), which copies feature groups with `history` to Delta Lake
  # tables. Give it storage credentials in the same way as the backup job.
  enabled: false
  # `s3://BUCKET/PATH`, or a directory under one of `extraVolumeMounts`. A volume must be `ReadWriteMany`, because two
  # archivers run during an update.
  destination: ""
  # In projects with `access`, list this principal under `writers` and `personal`.
  principal: archiver
  # A second archiver stands by.
  replicas: 1
  # More options of `stoa archive`.
  extraArgs: []
  # Each archiver's resources.
  resources:
    requests: {cpu: 500m, memory: 1Gi}
    limits: {memory: 4Gi}

### Kafka workers
##
## ```yaml
## serviceMonitor: {enabled: true}
## ingest:
##   enabled: true
##   configSecret: kafka
##   autoscaling: {enabled: true, prometheusUrl: "http://prometheus-operated.monitoring:9090"}
## ```
##
## KEDA scales the workers by the total `stoa_source_lag_records` of their running sources, so it needs no Kafka
## credentials. Sources that only one worker can read, such as captured tables, do not count. Workers report the lag
## themselves, and so cannot scale to zero.

ingest:
  # Runs [Kafka workers](docs/guides/kafka.md#run-workers).
  enabled: false
  # `HOST:PORT` of brokers. If empty, `bootstrap.servers` in `configSecret`.
  brokers: []
  # A Secret with Kafka client properties under `client.properties`. All its keys are mounted in `/etc/stoa/kafka`.
  # Restart the workers after you change it.
  configSecret: ""
  # `PROJECT/NAME` of the sources to run. If empty, all that the principal may write.
  sources: []
  # In projects with `access`, list this principal under `writers`.
  principal: ingest
  # The number of workers. With autoscaling, the minimum.
  replicas: 1
  autoscaling:
    # Scales the workers by their lag. It needs KEDA and `serviceMonitor`.
    enabled: false
    # Workers beyond the number of Kafka partitions are idle.
    maxReplicas: 8
    # The target number of unread records per worker.
    lagPerWorker: 100000
    # The Prometheus that scrapes the nodes. For Amazon Managed Service for Prometheus, the workspace's URL.
    prometheusUrl: ""
    # KEDA's `TriggerAuthentication` for Prometheus, as `{name: NAME}` or `{name: NAME, kind: ClusterTriggerAuthentication}`.
    # For Amazon's service, give that object `podIdentity: {provider: aws}`.
    authenticationRef: {}
    # More metadata of the Prometheus trigger, such as `authModes` or `customHeaders`. Amazon's service needs `awsRegion`.
    metadata: {}
  # More options of `stoa ingest`.
  extraArgs: []
  # Each worker's resources.
  resources:
    requests: {cpu: 500m, memory: 512Mi}
    limits: {memory: 2Gi}

### Join job
##
## The job adds this cluster to a [federation](docs/operations/kubernetes.md#federation). It retries until both clusters
## are up and support federation, and its log shows the plan and any conflict. Helm waits for it only with
## `--wait-for-jobs`.
##
## It runs again when its image or values change. Once the member has synchronized, the job changes nothing, and needs
## neither the home cluster nor `join.homeSecret`. To change the seeds or recover a cluster, run `stoa federation join`
## yourself. Disabling the job does not leave the federation, but disable it before you leave.
##
## Backups, the archiver and Kafka workers handle only their own cluster's projects, so enable them in each release.

join:
  # Runs the job. The home cluster does not need it.
  enabled: false
  # This cluster's name in the federation.
  name: ""
  # `HOST:PORT` of nodes of the home cluster.
  homeSeeds: []
  # A Secret with the home cluster's `ca.pem`, `client-admin.pem` and `client-admin.key`. Delete it after the join.
  homeSecret: ""
  # The home cluster's name, which the first join sets. If empty, `home`.
  homeName: ""
  # `HOST:PORT` through which other clusters find this one. If empty, the DNS names of its first three pods.
  advertise: []
  # The job's resources.
  resources:
    requests: {cpu: 20m, memory: 64Mi}
    limits: {memory: 1Gi}
