"""Compares this member's records with those of the members that it has trunks with."""
