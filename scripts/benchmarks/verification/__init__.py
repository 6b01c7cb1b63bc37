"""Verified calls and fraud detection."""
