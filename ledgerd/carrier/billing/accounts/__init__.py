"""Keeps the accounts of a chain up to date: the follower of final blocks, corrections, amounts and alerts."""
