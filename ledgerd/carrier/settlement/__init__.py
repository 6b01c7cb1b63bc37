"""Settles calls with partners that run ledgerd: agreements, matching, disputes and two signatures."""
