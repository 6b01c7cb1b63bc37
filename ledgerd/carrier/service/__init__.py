"""Runs the node, agent and settlement of each chain. The routes and jobs of all subjects build on it."""
