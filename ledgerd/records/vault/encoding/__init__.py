"""Compact encodings of what a vault stores beside the private fields: salts, positions and routes."""
