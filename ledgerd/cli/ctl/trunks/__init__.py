"""``ledgerctl trunks`` and ``ledgerctl pairs``: which calls are with which partner, and how their records compare."""
