"""Deletes personal data from watched files: stored rows from a proxy's spool, and a person on request."""
