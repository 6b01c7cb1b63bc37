"""Reads and erases the records that formats before 10 stored, one encrypted row each. No rows are added any more."""
