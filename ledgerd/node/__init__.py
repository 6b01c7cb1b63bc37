"""Keeps the chain, and serves it to peers and clients: ``ledgerd --peers``.

Commands pass in what it needs of billing: see ``programs.extensions``.
"""
