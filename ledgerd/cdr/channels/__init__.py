"""Counts each second of an Asterisk channel once, although Asterisk writes a row for each pair of channels."""
