# Dedicated machines for the nodes of values-eks.yaml. See docs/operations/eks.md.
apiVersion: karpenter.sh/v1
kind: NodePool
metadata:
  name: stoa
spec:
  template:
    spec:
      # In EKS Auto Mode: {group: eks.amazonaws.com, kind: NodeClass, name: default}
      nodeClassRef: {group: karpenter.k8s.aws, kind: EC2NodeClass, name: default}
      requirements:
        # Spot machines can be reclaimed in several zones at once.
        - {key: karpenter.sh/capacity-type, operator: In, values: [on-demand]}
        - {key: node.kubernetes.io/instance-type, operator: In, values: [r6i.2xlarge, r7i.2xlarge]}
      taints:
        - {key: stoa.internal/dedicated, effect: NoSchedule}
      # Auto Mode limits a machine's lifetime to 21 days.
      expireAfter: 336h
      # Pods that are left after this are deleted together. It must cover a restart of every node, one after another,
      # and your response to a warning.
      terminationGracePeriod: 96h
  disruption:
    consolidationPolicy: WhenEmpty
    consolidateAfter: 10m
    budgets:
      - nodes: "1"
      # The budget above does not limit node repair. Remove this one if the API server rejects its reason, as it does
      # before Karpenter 1.15.
      - {nodes: "1", reasons: [Unhealthy]}
