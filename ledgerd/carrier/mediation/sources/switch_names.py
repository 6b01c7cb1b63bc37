"""Reads which switch wrote a CDR, so that a saved time zone is not applied to the files of another. No I/O."""

import re
from typing import Final

_FIELDS: Final = (
    "nas.?identifier", "nas.?ip(?:v6)?.?address", "switch(?:.?name|.?id)?", "system.?name", "node(?:.?name|.?id)?",
    "server.?(?:name|id)", "globalcallid_callmanagerid", "(?:origin.?)?host(?:.?name)?",
)  # fmt: skip
"""The best first."""
_FIELD: Final = re.compile('"(?:{})"(?= ?:)'.format("|".join(f"({field})" for field in _FIELDS)), re.IGNORECASE)
_VALUE: Final = r' ?: ?\[?"?(\w[\w.: -]{0,63})'


def find_switch_name(raw: str) -> str:
    """Return the value of the first field of a CDR that names a switch; empty if it has none."""
    field = _FIELD.search(raw)
    value = field and re.compile(_VALUE).match(raw, field.end())
    return value[1] if value else ""
