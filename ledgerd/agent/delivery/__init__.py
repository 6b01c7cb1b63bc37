"""Delivers signed transactions to the ledger's nodes, and keeps them until they are final."""
