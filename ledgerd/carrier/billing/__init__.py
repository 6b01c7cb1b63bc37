"""Prices a carrier's own records, and posts them to accounts: terms, legs, sums and their formats."""
