"""Offline recovery, repair and restore of a data directory."""
