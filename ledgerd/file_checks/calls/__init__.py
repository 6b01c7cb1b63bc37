"""Reads call files, and compares those of two carriers for ``ledgerctl compare``."""
