"""Stores the steps and the rates of own accounts, and reads those of earlier releases."""
