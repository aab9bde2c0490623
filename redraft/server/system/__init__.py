"""The process and its host: logging, resource limits and systemd."""
