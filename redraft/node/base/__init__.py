"""State and scheduling primitives that all components of a node share."""
