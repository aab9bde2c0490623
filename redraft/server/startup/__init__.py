"""The steps that precede serving: giving a new node its identity, and loading the shards. `server.app` calls them.

Start with `identity`. A node with an empty directory bootstraps a cluster, joins one (`join`), or waits to be told
which to do (`await_cluster`). An empty directory may also belong to a member that lost its data. So a node checks for
existing members before it bootstraps (`member_probe`). docs/reference/cluster.md describes these choices.

At every start, `load_shards` loads the images within the node's memory, and `access_file` reads `access.state`. A
gateway has no directory, and asks its seeds for their cluster instead (`gateway`).
"""
