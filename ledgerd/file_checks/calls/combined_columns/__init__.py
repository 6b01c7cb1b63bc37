"""Times and durations that a call file gives only by several columns together."""
