"""Two carriers' records of the same calls: finds them by their links, pairs them, and says how they differ. No I/O."""
