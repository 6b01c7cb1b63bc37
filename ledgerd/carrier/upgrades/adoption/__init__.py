"""Moves a separately run node, agent and settlement service into a carrier's directory."""
