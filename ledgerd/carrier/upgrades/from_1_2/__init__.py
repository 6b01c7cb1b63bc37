"""Converts the accounts, rate decks and books of release 1.2.0."""
