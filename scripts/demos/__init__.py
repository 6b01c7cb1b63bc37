"""Demonstrations with real nodes on this machine."""
