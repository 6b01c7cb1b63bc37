"""The accounts with the other members of a chain, their statements, and the view of own accounts."""
