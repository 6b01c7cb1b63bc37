"""Reads the CDRs of FreeSWITCH."""
