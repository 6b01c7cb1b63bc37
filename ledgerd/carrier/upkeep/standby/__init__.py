"""Keeps a copy of a carrier's directory on a second machine, and lets that machine take over."""
