"""The commands that receive and inspect CDRs, and deliver them to the ledger as records."""
