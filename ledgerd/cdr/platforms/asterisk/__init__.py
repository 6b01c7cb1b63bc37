"""Reads the CDRs of Asterisk."""
