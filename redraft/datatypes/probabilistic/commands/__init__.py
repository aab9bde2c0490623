"""The commands of the filters and sketches, with a module for each type. `access` has what they share.

Redis's module ignores some words that it does not know, and recognizes some options by their first letters. Programs
may rely on that, so the parsers here accept the same calls.
"""

from redraft.datatypes.probabilistic.commands import bloom, count_min, cuckoo, t_digest, top_k

__all__ = ["bloom", "count_min", "cuckoo", "t_digest", "top_k"]
