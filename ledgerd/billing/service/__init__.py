"""The parts of the running service: the follower of a chain, the accounts' amounts, and exports."""
