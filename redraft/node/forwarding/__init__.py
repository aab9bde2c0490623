"""Serves commands for a shard that another node leads."""
