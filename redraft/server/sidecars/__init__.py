"""Helper processes for keepalives and archiving."""
