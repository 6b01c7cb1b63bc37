"""Makes call records from the CDRs of SIP platforms, with the voice quality and the energy of each call."""
