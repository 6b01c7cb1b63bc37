"""Matches and prices the records of two carriers, and selects the calls of disputes."""
