"""What the rows of an export say about themselves: their file, and whether they are parts or attempts of a call."""
