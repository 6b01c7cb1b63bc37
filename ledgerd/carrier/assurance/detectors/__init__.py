"""Finds fraud, losses and failing routes in the calls of the whole company. See docs/operate/alarms.md."""
