"""Client sessions: their state, scheduling, reply limits and Pub/Sub."""
