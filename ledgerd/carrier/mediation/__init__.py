"""Collects CDRs, removes duplicates, and finds the partners of each call."""
