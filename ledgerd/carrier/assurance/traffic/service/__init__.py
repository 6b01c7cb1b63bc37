"""The routes of the Traffic page."""
