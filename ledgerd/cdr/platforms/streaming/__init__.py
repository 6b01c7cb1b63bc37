"""Reads streaming sessions from the reports of players and the access logs of servers."""
