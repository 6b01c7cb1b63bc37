"""Finds and reads the earlier generations of a followed file."""
