"""``ledgerd serve``: billing for a wholesale carrier, on top of the ledger.

Its packages stand in one order, from ``upgrades`` and ``app`` down to ``installation``, and import only downwards.
Routes and jobs are in ``service`` or above it. See docs/develop/architecture.md, "The carrier".
"""
