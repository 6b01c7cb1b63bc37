"""Reads and adds up the calls in the database, and hashes past days."""
