"""Programs for `tools/applications --throughput`. Each runs empty jobs and prints the jobs per second."""
