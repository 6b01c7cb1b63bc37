"""Recognises the rows that Asterisk writes for one call: each telephone of a ring group or queue has one.

The rows are written together when the call ends. Values that the dialplan adds at the end, such as the quality and who
hung up, are in the last row, whoever answered. Seen with Asterisk 22.10; docs/connect/asterisk.md, "Ring groups and
queues".
"""

from __future__ import annotations

import re
from typing import Final

from ledgerd.cdr.platforms.fields import Values

_INNER_HALF: Final = re.compile(r"Local/.+;2")


def shared_caller_channel(values: Values, *, is_answered: bool) -> str:
    """Return the caller's channel, which all rows of a call share; empty if the call has only this row.

    Asterisk writes several rows if a call goes to a queue, or to several telephones at once: ``Dial(PJSIP/a&PJSIP/b)``.
    It writes another one if the dialplan continues after nobody answered.
    """
    telephones = values.text("lastdata").partition(",")[0]
    is_group = values.text("lastapp") == "Queue" or "&" in telephones
    is_rest = not is_answered and not values.text("dstchannel")
    return values.text("channel") if is_group or is_rest else ""


def is_inner_local_channel(channel: str, unique_id: str, linked_id: str) -> bool:
    """Return whether a row is about the inner half of a Local channel; the outer half has a row, too.

    False if the Local channel itself began the call, as with click-to-dial. In this case, the ids of its two halves are
    consecutive numbers.
    """
    own, linked = (name.rpartition(".")[2] for name in (unique_id, linked_id))
    is_inner = _INNER_HALF.fullmatch(channel) is not None
    return is_inner and own.isdecimal() and linked.isdecimal() and int(own) - int(linked) > 1
