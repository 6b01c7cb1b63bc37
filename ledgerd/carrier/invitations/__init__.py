"""Invitations: how two carriers exchange public keys and agree on a genesis. Source: docs/join.md, "Invitations"."""
