"""Clients that find their node through `SENTINELS`, a comma-separated list of HOST:PORT, and then lose that node."""
