"""Audits a carrier's directory, backup or export. It reads the stored formats with its own code, and changes nothing.

Source: docs/audit/carrier-audit.md.
"""
