"""The results of announcing and verifying calls, as proxies get them, and counters for metrics.

Source: docs/develop/api.md, "Call verification".
"""

from collections.abc import Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Final

import msgspec

from ledgerd.base.runtime.failed_jobs import FailedJob
from ledgerd.base.runtime.histogram import CALL_S, Histogram
from ledgerd.call_verification.impairments import Impairment
from ledgerd.call_verification.messages import Verdict
from ledgerd.call_verification.numbering import CallWarning
from ledgerd.call_verification.verdicts import Assessment

VERDICT_NAMES: Final = ("", *(verdict.name.lower() for verdict in Verdict))
"""Names of the verdicts by their numbers, as in the API and in options."""


class AnnouncementResult(msgspec.Struct, frozen=True):
    """The answer to a proxy that is about to send a call."""

    call_handle: bytes
    """The id under which the proxy reports the answer and end of the call; empty for emergency calls."""
    member_id: str = ""
    """The member to which the call was announced in advance; empty if to nobody."""
    why: str = ""
    """Why it was announced to nobody."""
    warnings: Sequence[CallWarning] = ()
    is_refused: bool = False
    """This carrier refuses the call because of a warning."""
    identity: str = ""
    """The header ``Identity`` for the INVITE; empty if this node signs no calls."""
    again_ms: int = 0
    """When to ask whether the called user has refused the call; 0 if there is no such user."""

    @property
    def announcement_id(self) -> bytes | None:
        """Return the id for the INVITE, None if the call was announced to nobody."""
        return self.call_handle if self.member_id else None


class VerdictResult(msgspec.Struct, frozen=True):
    """The answer to a proxy at which a call arrives: whether the call is genuine, and whether to refuse it."""

    assessment: Assessment
    is_refused: bool = False
    warnings: Sequence[CallWarning] = ()
    again_ms: int = 0
    """After how many milliseconds the proxy should ask again; 0 if the verdict is final."""


@dataclass(slots=True)
class CallCounters:
    """Counts since the start, for metrics."""

    verdicts: dict[str, int] = field(default_factory=lambda: dict.fromkeys(VERDICT_NAMES[1:], 0))
    announced: int = 0
    not_announced: int = 0
    over_limit: int = 0
    """Number of announcements that were ignored because their member had too many."""
    verdict_s: Histogram = field(default_factory=partial(Histogram, CALL_S))


@dataclass(frozen=True, slots=True)
class CallFigures:
    """Counters and current numbers of a call service, for metrics and status."""

    counters: CallCounters = field(default_factory=CallCounters)
    announcements: int = 0
    dropped: dict[str, int] = field(default_factory=dict)
    """Numbers of dropped messages of other members, by reason."""
    direct: int = 0
    """Number of nodes with a direct connection."""
    unread_numbers: int = 0
    """Number of national numbers that could not be read, because their country is unknown."""
    impairments: tuple[Impairment, ...] = ()
    """Why forged calls may currently pass."""
    failed_jobs: tuple[FailedJob, ...] = ()
