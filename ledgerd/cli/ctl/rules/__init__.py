"""The commands that change a chain's rules and service levels by vote, and report on those levels."""
