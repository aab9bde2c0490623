"""Inputs and periodic work of a node's event loop."""
