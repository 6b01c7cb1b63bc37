"""What concerns the running process as a whole: its user and its limits."""
