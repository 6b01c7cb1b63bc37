"""Generates the reference pages of the manual from the code, and builds its site."""
