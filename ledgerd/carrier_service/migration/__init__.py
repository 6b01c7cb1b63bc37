"""Moves the accounts of release 1.2.0 to the carrier's chain, and reads their former chains."""
