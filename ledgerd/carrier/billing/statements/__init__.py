"""Collects an account's books; builds, reviews and signs statements, and writes their files."""
