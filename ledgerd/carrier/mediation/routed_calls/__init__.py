"""What the router decides and stores about a call: its route, its fingerprint, why it is held, and its manifest."""
