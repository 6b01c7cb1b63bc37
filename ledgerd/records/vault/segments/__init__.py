"""Stores the private fields of about 1,000 calls together, compressed and encrypted with one key."""
