"""Invitations: how two carriers exchange public keys and agree on a genesis. Source: docs/start/join.md, "Invitations"."""
