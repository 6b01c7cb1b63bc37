"""Parses IP addresses as platforms write them: alone, with a port, in brackets."""

import re
from functools import lru_cache
from ipaddress import ip_address
from typing import Final

_WITH_PORT: Final = re.compile(r"(?:sips?:)?(?:\[([0-9a-fA-F:.]+)\]|([0-9.]+))(?::[0-9]{1,5})?", re.ASCII)


@lru_cache(maxsize=1024)
def parse_ip_address(text: str) -> str | None:
    """Return the IP address in ``text``, empty for ``0.0.0.0`` and for an empty text; None for anything else."""
    if not text:
        return ""
    found = _WITH_PORT.fullmatch(text)
    try:
        address = ip_address(found[1] or found[2] if found else text)
    except ValueError:
        return None
    return "" if address.is_unspecified else str(address)
