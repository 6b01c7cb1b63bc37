"""Accounts for the rows of each source and file, and releases a file whose import is undone."""
