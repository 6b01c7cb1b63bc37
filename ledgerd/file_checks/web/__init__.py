"""The page of ``ledger-settle web``, on which an analyst checks an invoice or compares two call files."""
