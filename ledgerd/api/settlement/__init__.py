"""Endpoints for settlement with partners, encrypted messages and disputes."""
