"""Several nodes on one machine, and their shared configuration."""
