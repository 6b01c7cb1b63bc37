"""The options of nodes and agents: their definitions, how values are parsed, and reloading."""
