"""Endpoints that accept records and transactions."""
