"""A carrier's trunks: their file and history, those seen in calls, and the calls that move when they change.

``ledgerd.cdr.trunks`` matches a CDR with trunks, which a standalone agent does too.
"""
