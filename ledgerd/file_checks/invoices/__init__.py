"""Checks a supplier's invoice against our own calls and the price list, for ``ledgerctl invoice``."""
