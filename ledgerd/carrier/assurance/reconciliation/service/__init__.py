"""Collects the counts and open questions of the running service for the reconciliation."""
