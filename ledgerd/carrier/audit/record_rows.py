"""A row of the table ``record``."""

from typing import Final

import msgspec

PROVEN = "proven"
ERASED = "erased"
ABSENT = "absent"
FORGED = "forged"
INCOMING: Final = "incoming"
OUTGOING: Final = "outgoing"


class RecordRow(msgspec.Struct, gc=False, omit_defaults=True):
    """What the chain and the vault say about one side of a call. None is for what was not read."""

    partner: str
    """Empty if the record belongs to no account."""
    place: str
    height: int
    """Of its block, as its account counts it."""
    start_ms: int
    talk_ms: int
    answer_ms: int | None = None
    mos_milli: int | None = None
    mos_scale: str | None = None
    energy_mj: int | None = None
    co2_ug: int | None = None
    origin: int | None = None
    """With the next two, the contents of its partner reference."""
    call_key: int | None = None
    number_key: int | None = None
    route_mark: int | None = None
    """With the next, the parts of its ``RouteMark``."""
    lrn_mark: int | None = None
    first_step: int | None = None
    """The step that reassigned it to this account."""
    is_further: bool | None = None
    """The record has another row, for another account."""
    is_former: bool | None = None
    """It is on the account's former chain."""
    unknown_tag: str | None = None
    """It names an account that does not exist."""
    in_vault: str | None = None
    """What the vault has of its called number: PROVEN, ERASED, ABSENT or FORGED."""
    number: str | None = None
    """The digits of the rated number; empty if it is not international."""
    lrn: str | None = None
    """Of a ported number; empty if it is unreadable or erased."""
    is_renumbered: bool | None = None
    has_other_lrn: bool | None = None
    """The vault has its LRN at another position than the record says."""
    direction: str | None = None
    product: str | None = None
