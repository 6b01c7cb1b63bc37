"""Collects an account's books; builds, reviews and signs statements, and writes their files.

No job holds a month in memory. ``tables`` makes a statement's lines in SQL, and its totals for the PDF.
``journal.encrypted_files`` streams them, and authenticates a file before any of it is used.

Documents, pages and commands compute no amount of their own: ``statement_bills`` reads the bills that closings have
stored. ``without_bills`` computes the bill of a closing that has none, which is stored once the books are intact. A
statement on a chain has no bill, and its PDF gets the account from ``dated_account``.
"""
