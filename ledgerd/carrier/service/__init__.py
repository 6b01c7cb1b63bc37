"""Runs the node, agent and settlement of each chain, and answers requests about their accounts."""
