"""Decides whether two CDRs are the same call, and whether a source repeats another. No I/O."""
