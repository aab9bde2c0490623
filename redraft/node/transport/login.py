"""The login by which a node's own clients (archiver, supervisor, joining node) get all rights without an ACL user.

```
→ REDRAFT LOGIN
← nonce
→ REDRAFT LOGIN proof
← OK
```

The key is the one that authenticates peers, so the login grants nothing that the peer handshake does not. The key is
never sent, and a nonce is valid for one attempt on one connection.
"""

from __future__ import annotations

import hashlib
import hmac

from redraft.node.base.credentials import stretched

LOGIN = (b"REDRAFT", b"LOGIN")


def login_proof(key: bytes, nonce: bytes) -> bytes:
    """Prove knowledge of `key`. It may be a password, so it is stretched."""
    return hmac.new(stretched(key, "login"), nonce, hashlib.sha256).hexdigest().encode()


def is_valid_login(key: bytes, nonce: bytes, proof: bytes) -> bool:
    """Verify a proof. An empty key or nonce never matches."""
    return bool(key and nonce) and hmac.compare_digest(login_proof(key, nonce), proof)
