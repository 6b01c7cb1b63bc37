"""Formats numbers as text for people."""


def format_count(count: int, thing: str = "record") -> str:
    """Return a number with its noun: ``1 block``, ``2,000 blocks``."""
    return f"{count:,} {thing}" + ("" if count == 1 else "s")
