"""Detects fraud in a carrier's own outgoing calls by comparing them with those of the last weeks."""
