"""The routes that add, invite and change partners, and that preview their rates."""
