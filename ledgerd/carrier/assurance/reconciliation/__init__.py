"""Compares the calls that were received with those at each later stage, and describes what is still open."""
