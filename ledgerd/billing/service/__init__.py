"""The parts of the running service: the follower of a chain, amounts, alerts and exports."""
