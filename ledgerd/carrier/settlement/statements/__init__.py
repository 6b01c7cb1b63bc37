"""The accounts with the other members of a chain, and the approval of their statements."""
