"""Endpoints for what members have put on the chain besides records: encrypted messages, disputes and erasures."""
