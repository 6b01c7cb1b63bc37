"""Checks what sources deliver: files that were not read, skipped rows, and the switch's own charges."""
