"""Reads the cells of a rate deck that have its codes."""
