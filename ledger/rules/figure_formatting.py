"""Formats figures with their units for the messages of rules and flags: MOS 4.178, 3.33 %, 120.5 ms.

Computed with integers, so that a message is the same on every node.
"""


def format_decimal(value: int, places: int) -> str:
    """Return ``value`` / 10^``places`` as text without zeros at the end: ``format_decimal(4_200, 3)`` is ``4.2``.

    places: >= 1.
    """
    whole, fraction = divmod(abs(value), 10**places)
    digits = f"{fraction:0{places}}".rstrip("0")
    sign = "-" if value < 0 else ""
    return f"{sign}{whole}.{digits}" if digits else f"{sign}{whole}"


def format_milli(value: int) -> str:
    """Return thousandths of MOS, R or PUE as text: 4178 is ``4.178``, and 4000 ``4.0``."""
    return f"{value // 1000}.0" if value % 1000 == 0 else format_decimal(value, 3)


def format_ms(us: int) -> str:
    """Return microseconds as text in milliseconds: 120500 is ``120.5 ms``."""
    return f"{format_decimal(us, 3)} ms"


def format_percent(ppm: int) -> str:
    """Return parts per million as text in percent: 33333 is ``3.3333 %``."""
    return f"{format_decimal(ppm, 4)} %"
