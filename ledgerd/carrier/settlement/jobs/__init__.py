"""The parts of the running service that need a partner: matching, dispute alerts, and automatic balances and prices."""
