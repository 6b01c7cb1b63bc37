"""Erases people, ends chains, and keeps a standby."""
