"""Finds the calls that are not held, and may belong in an account that lacks them."""
