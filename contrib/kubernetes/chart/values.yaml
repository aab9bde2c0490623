image: redraft:0.2.0

# Nodes that found the cluster. It is not changed later: for more nodes raise `nodes`.
founders: 3
nodes: 3

# Shards, and how many nodes hold each if there are several.
shards: 1
replicas: 3

# A Secret with the keys `password` (of clients) and `cluster-secret` (that the nodes share).
secret: redraft

storage:
  size: 10Gi
  className: ""  # storage-class.yaml has an example

resources:
  requests: {cpu: "1", memory: 1Gi}
  limits: {memory: 2Gi}

# Options of `redraft server`, as in [--maxmemory, 1gb].
options: []

# Create a ServiceMonitor for the Prometheus operator. It authenticates with the Secret's `password`.
serviceMonitor: false
# Its labels, for Prometheus's serviceMonitorSelector; for example {release: kube-prometheus-stack}.
serviceMonitorLabels: {}
# The namespace that Prometheus runs in. With serviceMonitor, the NetworkPolicy admits it on the HTTP port.
prometheusNamespace: monitoring
