"""Counts service levels and flag rules over final blocks, and writes and checks the monthly report.

Nodes and auditors use the same code. A level's form and its words are in ``ledgerd.governance.service_level``.

A level is a flag rule with a fixed form, so consensus never evaluates it, and its counts are not in the state (ADR
0073). ``counting_loop`` generates one loop for all conditions.
"""
