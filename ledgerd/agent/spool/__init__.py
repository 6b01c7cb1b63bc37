"""The agent's spool: CDR documents on disk in order of arrival, until records are built from them."""
