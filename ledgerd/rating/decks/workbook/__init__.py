"""Reads a deck that is spread over several sheets: codes, code changes, origin groups and their rates."""
