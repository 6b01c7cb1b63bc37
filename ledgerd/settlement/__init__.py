"""The accounts with partners, kept from the records and messages on the ledger."""
