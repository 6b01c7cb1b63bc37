"""Counts service levels and flag rules over final blocks, and writes and checks the monthly report.

Nodes and auditors use the same code. A level's form and its words are in ``ledgerd.governance.service_level``.
"""
