"""Builds records, ready to be signed, from the CDRs in the spool, on all cores."""
