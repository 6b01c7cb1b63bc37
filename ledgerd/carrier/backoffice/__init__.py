"""Takes what staff enter: partners, rates, trunks, files and payments."""
