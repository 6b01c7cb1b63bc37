"""Decides whether two rows are the same call, parts of one call, attempts of one call, or different calls."""
