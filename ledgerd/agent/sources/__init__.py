"""Receives CDRs over HTTP and RADIUS, or from files, databases, Kafka and mirrored SIP traffic, into the spool."""
