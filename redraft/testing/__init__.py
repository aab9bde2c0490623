"""Real nodes and clusters for an application's tests (docs/reference/testing-applications.md).

The names exported here and the pytest plugin `redraft.testing.fixtures` are public. The other modules are internal,
and also start the servers of redraft's own tests and tools.
"""

from redraft.testing.launcher import ProcessError
from redraft.testing.nodes import Cluster, Node, cluster, node
from redraft.testing.polling import wait_until

__all__ = ["Cluster", "Node", "ProcessError", "cluster", "node", "wait_until"]
