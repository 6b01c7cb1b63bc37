"""Fetches the blocks below a snapshot in the background, after a repair of the index or for a new member."""
