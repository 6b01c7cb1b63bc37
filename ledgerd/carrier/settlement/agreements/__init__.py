"""Offers, agreed terms, rate notices and link keys."""
