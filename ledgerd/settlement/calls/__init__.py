"""Finds the calls with partners in the chain, and matches and prices them in a database."""
