"""Directed, seeded runs that bring a small cluster into one rare state (`tools/simulate --scenario`)."""
