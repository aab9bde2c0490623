"""Executes commands at a shard that this node may serve."""
