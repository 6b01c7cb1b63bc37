"""Stores the private fields of about 1,000 calls together, compressed and encrypted with one key.

The vault keeps the last four segments (ADR 0057) that it has read in memory, until anything is erased. An erasure tests
whole pieces outside the lock, and reads only the records that it cannot rule out.
"""
