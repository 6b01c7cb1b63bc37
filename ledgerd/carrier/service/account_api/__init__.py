"""Answers the pages and commands about accounts of both kinds: own accounts, and those with partners on a chain."""
