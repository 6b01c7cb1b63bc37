"""``ledgerd --peers``: a node with its API, call verification and backups, and the programs that start it.

Code belongs here if a chain needs it without billing. Commands pass in the rest: see ``programs.extensions``.
"""
