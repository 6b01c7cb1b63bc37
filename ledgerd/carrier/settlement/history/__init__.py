"""Reads from the messages with a partner which statements, disputes, notes, corrections and rate notices exist."""
