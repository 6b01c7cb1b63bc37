"""Reads the fields that an operator can add to the CDRs of any platform: the LRN and the post-dial delay.

Source: docs/settle/ported-numbers.md, and docs/settle/traffic.md, "The figures".
"""

import re
from collections.abc import Callable, Iterable
from functools import lru_cache
from typing import Final

POST_DIAL_FIELD: Final = "pdd_ms"
CALLER_POST_DIAL_FIELD: Final = "caller_pdd_ms"
_DELAY_DIGITS_MAX: Final = 7
_LRN_FIELD: Final = re.compile(
    r"(?:sip_r?h_)?(?:x.?)?(?:(?:called|callee|dst|dest|destination|term|to).?)?"
    r"(?:lrn(?:.?number)?|rn|(?:location.?)?routing.?number)",
    re.IGNORECASE,
)


def read_lrn(names: Iterable[str], text_of: Callable[[str], str | None]) -> str:
    """Return the first LRN of the called number among the fields with these names; empty if there is none."""
    for name in lrn_fields(tuple(names)):
        if lrn := text_of(name):
            return lrn
    return ""


@lru_cache(maxsize=256)
def lrn_fields(names: tuple[str, ...]) -> list[str]:
    """Return the names that mean the LRN. Those of headers, which a caller can set, come last."""
    return sorted(filter(_LRN_FIELD.fullmatch, names), key=lambda name: name.startswith("sip_"))


def parse_delay_ms(text: str | None) -> int | None:
    """Return a delay in whole milliseconds; None if the text is not one."""
    if not text:
        return None
    whole = text.partition(".")[0]
    return int(whole) if whole.isascii() and whole.isdecimal() and len(whole) <= _DELAY_DIGITS_MAX else None
