"""The commands that compare the calls of two carriers, and settle what they owe each other."""
