"""The formats of statements, corrections and price lists, which every account shares."""
