"""Finds the CDRs in a file, a post or a table, and recognises which platform has written them."""
