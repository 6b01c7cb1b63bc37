"""The edge agent: a service beside a SIP platform, which turns its CDRs into records on the ledger.

CDRs pass through ``inputs``, ``spool``, ``building`` and ``delivery``.
"""
