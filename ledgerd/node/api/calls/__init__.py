"""Endpoints for call verification, call routing, and users who manage calls to their own number."""
