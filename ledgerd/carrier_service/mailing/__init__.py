"""Keeps the details of companies, and sends closed statements to partners by e-mail."""
