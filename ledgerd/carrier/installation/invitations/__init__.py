"""Invitations: how carriers exchange public keys and agree on a genesis.

Source: docs/start/join.md, "How an invitation is protected".
"""
