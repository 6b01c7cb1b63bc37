"""Sends each call to the chain of its partner, for a carrier that has several chains."""
