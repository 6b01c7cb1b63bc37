"""Checks that calls and money add up, and closes periods."""
