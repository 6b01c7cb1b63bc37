"""Reads again what has arrived: rows that other settings would make new calls, and the parties of records."""
