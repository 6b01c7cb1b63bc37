"""Temporary copies of keys and calls, which must not outlive the command that makes them."""
