"""Formats numbers as text for people."""


def format_count(count: int, thing: str = "record") -> str:
    """Return a number with its noun: ``1 block``, ``2,000 blocks``."""
    return f"{count:,} {thing}" + ("" if count == 1 else "s")


def format_bytes(octets: int) -> str:
    """Return a number of bytes with a binary unit."""
    for unit, size in (("TiB", 1 << 40), ("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10)):
        if abs(octets) >= size:
            return f"{octets / size:.1f} {unit}"
    return f"{octets} bytes"
