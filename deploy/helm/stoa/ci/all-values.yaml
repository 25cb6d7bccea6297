# For tests: every optional component and extension point that the restricted Pod Security profile allows.
image: {repository: "registry.example.com:5000/stoa", tag: "2", pullSecrets: [registry]}
tolerations: [{key: stoa, operator: Exists}]
pools:
  low_latency:
    id: 7
    maxNodes: 8
    resources: {limits: {memory: 8Gi}}
    storage: {className: fast, maxSize: 1Ti}
    nodeSelector: {disk: nvme}
    tolerations: []
config:
  bootstrap: {partitions: 4}
  partitions: {merge: true}
  http: {drain_s: 0}
  capacity:
    keys_per_s: 3000000000
    schedule:
      - {name: "Sale: 50% off, $5 #1", from: 2027-11-25T18:00:00+01:00, until: 2027-11-30, min_nodes: 3}
node:
  priorityClassName: system-cluster-critical
  podLabels: {team: "true"}
  podAnnotations: {note: "a: b"}
  extraEnv: [{name: EXTRA, value: "1"}]
  extraVolumes: [{name: oidc, configMap: {name: oidc}}]
  extraVolumeMounts: [{name: oidc, mountPath: /etc/stoa/oidc}]
controller:
  nodeSelector: {kubernetes.io/os: linux}
  tolerations: [{operator: Exists}]
tls: {caSecret: company-ca, extraHosts: [stoa.example.com], clients: [web_shop]}
logging: {filter: "warn,stoa=info", format: json}
service: {annotations: {note: "1"}}
ingress: {enabled: true, className: public, host: stoa.example.com, tlsSecret: public, annotations: {note: "1"}}
serviceMonitor: {enabled: true, labels: {release: prometheus}}
alerts: {enabled: true, labels: {release: prometheus}, disabled: [StoaReadsSlow]}
backup:
  enabled: true
  destination: s3://backups/stoa
  keySecret: backup-key
  deadlineSeconds: 2000000
  extraEnvFrom: [{secretRef: {name: s3}}]
toolbox: {enabled: true, extraEnvFrom: [{secretRef: {name: s3}}]}
archiver:
  enabled: true
  destination: s3://features/history
  serviceAccountAnnotations: {eks.amazonaws.com/role-arn: "arn:aws:iam::111122223333:role/archiver"}
ingest:
  enabled: true
  brokers: ["kafka-0:9092", "kafka-1:9092"]
  configSecret: kafka
  sources: [shop/prices, stoa_shop/up, shop/captured]
  autoscaling:
    enabled: true
    lagPerWorker: 2000000
    prometheusUrl: http://prometheus:9090
    authenticationRef: {name: aws, kind: ClusterTriggerAuthentication}
    metadata: {awsRegion: eu-north-1, timeout: "1000"}
networkPolicy: {federation: [{ipBlock: {cidr: 10.8.0.0/16}}]}
join:
  enabled: true
  name: ranking
  homeSeeds: ["a.example.com:7001", "[fd00::1]:7001"]
  homeSecret: home-admin
  homeName: main
  advertise: ["ranking.example.com:7001"]
