"""The parts of a running node that connect consensus and peering with clock, store and network, and keep its data."""
