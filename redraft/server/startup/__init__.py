"""The first start of a node: bootstrap or join."""
