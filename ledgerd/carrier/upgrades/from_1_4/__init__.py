"""Converts the partners' profiles of release 1.4."""
