"""A program's surroundings: logs, clocks, key files, threads and child processes."""
