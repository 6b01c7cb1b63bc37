"""Simulates all nodes of a chain with virtual clocks, networks and disks, to test consensus and storage under faults.

Whatever fails, certain conditions (invariants) must hold, such as that final blocks never change.
"""
