"""Trunks: who is at each side of a call, for which product, and how its numbers are written. No I/O."""
