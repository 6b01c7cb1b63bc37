"""Endpoints that read the chain: blocks, events, receipts, proofs and the transparency log."""
