"""Withdraws, corrects, reassigns and reroutes our own records."""
