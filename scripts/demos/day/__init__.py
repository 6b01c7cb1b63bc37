"""``./scripts/day``: a carrier's day through an agent and four nodes that are killed at random."""
