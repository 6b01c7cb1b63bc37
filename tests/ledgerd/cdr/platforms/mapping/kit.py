"""Samples and helpers that several test files share."""

import json

from ledgerd.cdr.platforms.mapping.adapter import MappedAdapter
from ledgerd.cdr.platforms.mapping.mapping_file import parse_mapping

SMALL = """
[call]
call_id = "id"
setup = { column = "start", time = "epoch" }
duration = "secs"
"""


def mapped(text: str) -> MappedAdapter:
    return MappedAdapter(parse_mapping("pbx", text, "pbx.toml"))


def small(**row: object):
    """Return the call of one row under SMALL and what ``more`` adds to it."""
    more = row.pop("more", "")
    adapter = mapped(f'format = "json"\n{SMALL}{more}')
    return adapter.parse(json.dumps(["pbx", {"id": "c", "start": "10", "secs": "5", **row}]).encode())
