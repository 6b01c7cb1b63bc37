"""The traffic of the whole company: every attempt with both its sides, their sums, and exchange rates."""
