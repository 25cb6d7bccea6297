# For development on kind, minikube or k3s. All three zones share the machine, so the data does not survive its loss.
zoneSeparation: none
maxNodes: 1

resources:
  requests: {cpu: 100m, memory: 256Mi}
  limits: {cpu: 1, memory: 1Gi}

# The default storage classes of these clusters cannot expand volumes.
storage:
  initialSize: 5Gi
  maxSize: 5Gi

config:
  bootstrap: {partitions: 6}

upgrade:
  minReady: 5s
