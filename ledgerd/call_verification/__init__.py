"""Call verification between carriers: who serves a number, and whether the caller's carrier has sent a call."""
