"""Reads calls from packet captures: the file, its packets, TCP streams, RTP streams, and the calls that they show."""
