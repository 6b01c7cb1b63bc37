"""Makes the tables that a closing stores, with their totals and the root over their records."""
