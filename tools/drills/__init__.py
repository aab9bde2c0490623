"""The procedures of `tools/drill`, each on real processes and with its own checks."""
