"""Warns of the settings of release 1.8 with which a daemon would no longer start."""
