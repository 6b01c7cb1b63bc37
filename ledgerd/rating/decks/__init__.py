"""Reads rate decks, and rates calls with them in SQL."""
