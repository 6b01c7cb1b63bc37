"""Converts the books of release 1.3, and the spool, counts and erased calls that it left on the carrier's chain."""
