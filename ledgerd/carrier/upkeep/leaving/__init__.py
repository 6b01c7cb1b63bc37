"""Leaving a chain alone: the closing archive, and carrying each partner's account over to a successor chain."""
