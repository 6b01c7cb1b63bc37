"""Erases a person from a running service, and keeps the prices of the calls."""
