"""Nodes on emulated wide-area links."""
