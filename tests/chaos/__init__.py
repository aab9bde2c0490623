"""Fault injection on real nodes, with clients that record their histories (`tools/chaos`)."""
