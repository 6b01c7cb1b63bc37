"""Reads the CDRs and the transaction accounting of Kamailio."""
