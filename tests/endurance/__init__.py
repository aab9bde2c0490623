"""The long run of a production-like cluster behind `tools/endurance`."""
