"""The explorer's files, and the endpoints for its overview, blocks and search."""
