"""Checks the traffic for incidents, and sends and serves the alarms. See docs/operate/alarms.md."""
