"""What a program needs before it starts: configuration, keys, a genesis, a test network, or a carrier's location."""
