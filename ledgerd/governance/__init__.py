"""Votes, written rules and service levels: how they are worded, tried, proposed and counted."""
