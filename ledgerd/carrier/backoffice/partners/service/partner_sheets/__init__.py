"""Sets up many partners, with their terms and trunks, from one spreadsheet."""
