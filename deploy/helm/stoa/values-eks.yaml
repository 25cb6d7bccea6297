# Amazon EKS. Change the region, and set image.repository to your registry.
# docs/operations/eks.md lists the prerequisites, such as UDP 7001 between machines.
zones:
  - {name: a, nodeSelector: {topology.kubernetes.io/zone: eu-north-1a}}
  - {name: b, nodeSelector: {topology.kubernetes.io/zone: eu-north-1b}}
  - {name: c, nodeSelector: {topology.kubernetes.io/zone: eu-north-1c}}

# One node per machine with 8 vCPUs and 64 GiB, leaving room for system pods.
maxNodes: 8
resources:
  requests: {cpu: 7, memory: 54Gi}
  limits: {cpu: 7, memory: 54Gi}

storage:
  # EKS does not create this class. docs/operations/eks.md defines it, with the throughput that nodes need.
  className: gp3
  initialSize: 150Gi
  maxSize: 1Ti
  # EBS limits how often a volume can be modified, so grow early and in large steps.
  growAtPercent: 60
  growByPercent: 100

node:
  # A moved node must load its rows again, so do not move nodes to consolidate machines. When machines expire,
  # the controller moves the pods one at a time.
  podAnnotations:
    karpenter.sh/do-not-disrupt: "true"
    cluster-autoscaler.kubernetes.io/safe-to-evict: "false"

# For ingress.enabled with the AWS Load Balancer Controller. The chart itself limits the ALB to HTTPS.
ingress:
  annotations:
    # Nodes accept only TLS 1.3, which an ALB offers to its targets only if a listener's policy includes it.
    alb.ingress.kubernetes.io/ssl-policy: ELBSecurityPolicy-TLS13-1-2-2021-06
    alb.ingress.kubernetes.io/target-type: ip
    alb.ingress.kubernetes.io/healthcheck-protocol: HTTPS
    alb.ingress.kubernetes.io/healthcheck-path: /readyz
    # For the console's sessions.
    alb.ingress.kubernetes.io/target-group-attributes: stickiness.enabled=true

controller:
  replicas: 2

logging:
  format: json
