"""Decides which recorded call each possible duplicate stands for, and remembers it until a person has decided."""
