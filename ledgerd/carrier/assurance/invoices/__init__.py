"""Checks a supplier's invoice or call file against the calls and rates of its account."""
