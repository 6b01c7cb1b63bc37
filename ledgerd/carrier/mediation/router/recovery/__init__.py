"""Keeps outside the router's vault what the chains cannot give back if that vault is lost."""
