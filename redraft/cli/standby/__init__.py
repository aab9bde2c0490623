"""The procedures of `redraft standby`."""
