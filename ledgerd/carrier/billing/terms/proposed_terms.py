"""The terms of an offer or an own account, as a user enters them.

A node imports this module, so it must not import the readers of rate decks.
"""

from typing import Annotated, Literal

import msgspec
from msgspec import Meta


class ProposedTerms(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The terms of an offer as a user enters them. An empty string selects the default."""

    first_day: str = ""
    currency: str = ""
    their_currency: str = ""
    talk_tolerance: Annotated[int, Meta(ge=0, le=60)] = 2
    clock_tolerance: Annotated[int, Meta(ge=0, le=3600)] = 300
    dispute_days: Annotated[int, Meta(ge=1, le=365)] = 30
    answer_days: Annotated[int, Meta(ge=1, le=366)] = 30
    unanswered: Literal["accepted", "dropped"] = "dropped"
    arbiter: str = ""
    valid_days: Annotated[int, Meta(ge=1, le=365)] = 14
    timezone: str = ""
    holidays: Annotated[tuple[str, ...], Meta(max_length=400)] = ()
    cycle: Literal["", "day", "week", "half-month", "month"] = ""
    billing_timezone: str = ""
    call_rounding: str = ""
    dispute_threshold: str = ""
    dispute_threshold_percent: str = ""
    notice_days: Annotated[int, Meta(ge=0, le=366)] | None = None
