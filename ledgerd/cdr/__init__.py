"""Reads what SIP platforms report about calls: their CDRs, quality reports, exports and mirrored traffic."""
