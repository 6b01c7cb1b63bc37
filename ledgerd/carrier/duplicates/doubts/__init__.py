"""Remembers the possible duplicates until a person has decided, and the recorded calls that await their review."""
