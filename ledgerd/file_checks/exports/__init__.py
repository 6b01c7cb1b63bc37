"""Reads call exports for the agent with the reader of the file checks, so that both find the same calls."""
