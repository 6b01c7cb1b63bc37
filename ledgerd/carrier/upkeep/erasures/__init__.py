"""Erases a person or a month from a vault and every store beside it, and verifies the result.

The commands of a standalone agent use it too, because the vault that they are given may be a router's.
"""
