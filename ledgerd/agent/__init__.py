"""Collects CDRs from platforms, and signs and delivers their records.

CDRs pass through ``sources``, ``spool``, ``building`` and ``delivery``. ``program`` starts all of them.
"""
