"""What a program needs before it starts: keys, a genesis, a test network, or a carrier's location."""
