"""Audits the accounts on a chain with partners."""
