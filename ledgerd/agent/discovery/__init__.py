"""Finds out where a SIP platform stores its call records, from its configuration files."""
