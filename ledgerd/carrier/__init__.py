"""``ledgerd serve``: billing for a wholesale carrier, on top of the ledger.

Each subject has one package with its rules and stores. Its routes and jobs, which need the running service, are in
``service`` below it. See docs/develop/architecture.md, "The carrier".
"""
