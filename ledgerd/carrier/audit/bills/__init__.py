"""Checks what the closings of own accounts ask for."""
