"""Reads the call detail and call management records of Cisco CUCM."""
