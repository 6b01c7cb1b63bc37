"""Converts the data of release 1.8, and warns of its settings with which a daemon would no longer start."""
