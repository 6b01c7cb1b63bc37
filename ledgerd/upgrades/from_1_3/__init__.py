"""Converts the spool, the counts and the erased calls that release 1.3 left on the carrier's chain."""
