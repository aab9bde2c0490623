"""Client sessions: their state, waits, held replies, shared batches and time slices; start with `session`."""
