"""A carrier's service: pricing, closing, settlement and alarms."""
