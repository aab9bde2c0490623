"""Options, their types, and the configuration file."""
