"""Adds partners that do not run ledgerd, and stores their rates and the profiles of their files."""
