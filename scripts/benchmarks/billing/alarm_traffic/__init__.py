"""Seeded wholesale traffic with incidents and innocent changes of known truth, for measuring the alarms."""
