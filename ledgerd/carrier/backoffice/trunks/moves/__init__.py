"""Moves sides of calls between accounts, so that each is billed once, with its corrected duration."""
