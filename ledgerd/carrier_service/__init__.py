"""``ledgerd serve``: one process with the node, agent and settlement of each chain in a carrier's directory."""
