"""Monitoring of a node: status, permission to sign, clock skew, and statistics of the chain."""
