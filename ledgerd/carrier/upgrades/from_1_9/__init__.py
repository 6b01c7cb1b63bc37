"""Adds what the directories of release 1.9 lack."""
