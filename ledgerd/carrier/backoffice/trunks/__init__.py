"""The routes that list, propose, preview and store trunks."""
