"""The HTTP API of a node, through which programs and people submit records and read the chain."""
