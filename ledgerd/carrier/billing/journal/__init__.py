"""Stores the steps and the rates of own accounts."""
