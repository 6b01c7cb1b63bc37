"""The legs of a carrier's own accounts: what they are, how they are priced, and where they are stored."""
