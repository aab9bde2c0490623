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

# A ServiceMonitor for the Prometheus operator.
serviceMonitor: false
