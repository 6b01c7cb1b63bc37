"""Keeps the rows of a file that is read again with other settings from becoming new calls."""
