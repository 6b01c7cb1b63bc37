"""Puts ``ledgerd serve`` together: its ports, the table of all routes, access control, status and notifications."""
