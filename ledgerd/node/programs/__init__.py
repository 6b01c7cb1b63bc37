"""Starts a node: reads its options, opens its files and ports, and closes everything at its end."""
