"""Checks a supplier's invoice against our own calls and the price list, for ``ledger-settle invoice``."""
