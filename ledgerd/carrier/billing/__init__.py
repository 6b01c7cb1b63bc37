"""Prices calls, and keeps accounts, statements and books."""
