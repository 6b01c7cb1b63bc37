"""Reads the CDRs of any platform that a mapping file describes."""
