"""From SIP messages to calls, without I/O."""
