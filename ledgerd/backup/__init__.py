"""Backs up the data of a node or an agent, running or stopped, and restores it."""
