# A small installation for slow machines. `user_values.py` lists what the test's `--values` can override.
zoneSeparation: none
maxNodes: 1
# The load of the step `memory_limit` must exceed this memory limit.
resources:
  requests: {cpu: 100m, memory: 256Mi}
  limits: {cpu: 1, memory: 512Mi}
storage: {initialSize: 5Gi, maxSize: 5Gi}
upgrade: {minReady: 5s, finalizeAfter: never}
# Certificates are renewed every ten minutes, and then have five to reach the pods.
tls: {validity: 15m, trustDelay: 3m}

config:
  bootstrap: {partitions: 4}
  log: {segment_mib: 16}
  placement: {settle_s: 1}
  # Only minNodes and maxNodes may decide, however slow or busy the machines are.
  capacity: {cpu_percent: 100, read_p99_ms: 60000, shrink_after_s: 5}
  raft: {heartbeat_ms: 500, election_ms_min: 2000, election_ms_max: 3000}
  # Time for a slow kube-proxy. It is also longer than the kubelet's shortest grace period, which `pod_kill` relies on.
  http: {drain_s: 5}
  # The nodes cannot share the backups' volume, which is ReadWriteOnce.
  external_record: {}

# The image has no such user or groups.
podSecurityContext: {runAsUser: 54321, runAsGroup: 54322, fsGroup: 54323}

networkPolicy:
  clients:
    - podSelector: {matchLabels: {stoa-client: "true"}}

toolbox:
  enabled: true
  extraVolumes: &volumes [{name: backups, persistentVolumeClaim: {claimName: backups}}]
  extraVolumeMounts: &mounts [{name: backups, mountPath: /backups}]

backup:
  enabled: true
  # The test starts the job itself.
  schedule: "0 0 29 2 *"
  destination: /backups
  keySecret: backup-key
  # The job must fit on the toolbox's machine.
  resources: {requests: {cpu: 10m, memory: 64Mi}}
  extraVolumes: *volumes
  extraVolumeMounts: *mounts
