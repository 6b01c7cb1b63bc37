"""``./scripts/scenario``: a network that grows, changes keys, and meets a dishonest producer."""
