"""What an analyst can do about incoming calls: import call files, and retry or discard rejected calls."""
