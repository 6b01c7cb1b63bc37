"""Keeps the accounts with partners that do not run ledgerd: makes legs of records, and adds them to the database."""
