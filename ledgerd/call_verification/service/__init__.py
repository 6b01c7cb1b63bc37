"""Runs call verification: answers proxies, exchanges messages with other carriers' nodes, and notifies users."""
