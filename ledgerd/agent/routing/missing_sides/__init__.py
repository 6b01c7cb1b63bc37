"""Finds the calls that are in one partner's account, are not held, and may belong in a second one."""
