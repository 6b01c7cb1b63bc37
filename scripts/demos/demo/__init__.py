"""``./scripts/demo``: the demonstrations."""
