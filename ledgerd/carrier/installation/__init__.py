"""One carrier's installation: its directory, its chains, and the invitations that create them."""
