"""Other systems that do the same jobs, beside the ledger."""
