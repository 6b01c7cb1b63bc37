"""Endpoints for members, keys, producers, decisions, and evidence of double signing."""
