"""Slot migration between shards."""
