"""The page of ``ledgerctl web``, on which an analyst checks an invoice or compares two call files."""
