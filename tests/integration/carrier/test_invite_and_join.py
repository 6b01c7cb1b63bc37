"""``ledgerctl init``, ``invite`` and ``join`` over TLS."""
