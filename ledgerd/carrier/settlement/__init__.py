"""Settles calls with partners that run ledgerd: agreements, matching, disputes and two signatures.

``messages`` and ``history`` are separate from their subjects because statements and disputes depend on each other: a
statement bills the outcome of a dispute, and a dispute refers to a statement.
"""
