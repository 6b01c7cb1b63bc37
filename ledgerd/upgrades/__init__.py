"""Conversions of a carrier's data that run once. The service imports each only if it finds such data.

Readers of formats that are never converted stay beside their stores, as do the conversions of a node's or agent's own.
"""
