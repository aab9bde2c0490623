"""Keeping a replica's image current and intact, and bounding its log."""
