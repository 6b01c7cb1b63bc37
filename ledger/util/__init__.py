"""Small helpers that all packages share, and that know nothing about the chain."""
