"""How commands reach a replica's keys, and what they wait for: watches, blocking, expiry and cold values."""
