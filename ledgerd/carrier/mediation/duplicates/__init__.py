"""Recognises the CDRs of calls that were received before, from the same source or another."""
