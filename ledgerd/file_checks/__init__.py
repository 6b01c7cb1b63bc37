"""Checks call files and invoices against a rate deck. It needs no ledger."""
