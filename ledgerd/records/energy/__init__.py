"""The energy and carbon of a call, from a carrier's profile."""
