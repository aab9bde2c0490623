"""The I/O layer: sockets, threads and trio. It assembles a node (`app`) and drives its ticks."""
