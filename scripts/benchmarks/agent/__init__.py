"""The way from a CDR to its record, and the vault."""
