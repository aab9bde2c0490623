"""Replicates ACL users, so that a change at one node applies at all nodes (docs/reference/users.md).

The package `acl` defines users and checks permissions. This package decides which users are in effect on a node, and
changes them. They are stored in the log of the metadata group. Start with `service`, which builds the components, and
then follow an ACL SETUSER:

1. `commands` turns the call into an *edit*: a function from the current users to their changes.
2. `requests` blocks the session. Inside EXEC it stages the change and holds back the replies instead.
3. `editor` evaluates the edit and proposes the result. After a conflict it evaluates the edit again.
4. `replica` puts the committed change into effect, and sends it to the peers.

The client gets its reply only when the change holds on all reachable nodes.

| Module | Job |
|---|---|
| `definitions` | Combines the replicated users with the node's configuration |
| `file_sync` | Carries new and edited users from the configuration files to the cluster |
| `file_writer` | Writes the users for ACL SAVE and CONFIG REWRITE |
| `access_state` | What the node remembers about its own access rules between runs |
| `startup_gate` | Holds back clients after a start, until the node has learned of the changes that it missed |
| `node_logins` | Accepts the logins of other nodes |
| `peer_guard` | Keeps the peer protocol from bypassing the users |
| `peer_passwords` | Compares the default user's login among nodes, since each has its own `requirepass` |
| `revocation` | Disconnects the peers that know only a removed cluster secret |

`attach` starts the service when the log has been replayed, before any client is served. It also creates the startup
gate, and has `peer_guard` check each peer that connects.
"""
