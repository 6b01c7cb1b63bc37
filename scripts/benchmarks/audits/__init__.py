"""Audits and receipts."""
