"""The options and directories of nodes, agents and carriers, and the founding of chains."""
