"""Tables and their cells: the one reader of dates, durations, amounts and headers."""
