"""Converts stored data to its present form, so that the packages below need not know any other.

``steps`` has the chain for a carrier's directory. Readers of forms that are never converted stay beside their stores,
as do the conversions that a node, an agent or a settlement database applies when it is opened.
"""
