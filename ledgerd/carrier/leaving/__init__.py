"""Leaving a chain of two alone: the closing archive, and carrying the account over to a successor chain."""
