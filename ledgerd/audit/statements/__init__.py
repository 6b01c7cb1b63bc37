"""Verifies the statement that a carrier gives to a partner without ledgerd."""
