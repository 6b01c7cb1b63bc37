"""Judges a source as a whole: whether it repeats the calls of another with a different clock or other details."""
