"""Code that all programs share: logs, clocks, key files, threads and child processes."""
