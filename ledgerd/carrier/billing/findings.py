"""What a check finds. Obstacles, notices, open items and questions are all views of these findings.

Source: docs/settle/closing.md, "What stops a closing".
"""

from collections.abc import Callable, Iterable
from hashlib import sha256
from typing import Final, NamedTuple

from ledgerd.base.runtime.clock import format_time
from ledgerd.carrier.installation.reconciliation import ItemKind, Size
from ledgerd.carrier.mediation.routed_calls.quotes import Quote
from ledgerd.rating.periods import format_day, runs_of

ID_BYTES: Final = 4
NAMES_MAX: Final = 3
UP_TO: Final = "up to "
ESTIMATED: Final = "an estimated "


class Advice(NamedTuple):
    """How an open item describes a finding."""

    text: str
    """May contain ``{size}``."""
    remedy: str
    command: str = ""
    qualifier: str = ""
    """Precedes a text that begins with a size that is not exact."""
    needs_operator: bool = False
    """Whether the page that resolves other findings of its kind is of no use."""

    def with_values(self, **values: object) -> Advice:
        """Fill in the values of a wording from ``KINDS``, except for the size and the partner after it."""
        kept = {"size": "{size}", "with_partner": "{with_partner}"}
        text, remedy, command = (part.format(**values, **kept) for part in (self.text, self.remedy, self.command))
        return self._replace(text=text, remedy=remedy, command=command)


class Question(NamedTuple):
    """The cause of some findings of one kind, and how a person can end them."""

    id: str
    """Stays the same while the question is open."""
    source: str
    text: str
    confirm: Callable[[], None] | None = None
    """Notes that the calls are in order; None if that cannot be decided. Blocks; raises StoreError."""
    retire: Callable[[], None] | None = None
    """Notes that the source is no longer used; None unless it has been silent since."""
    summary: str = ""
    """The text for several periods and partners together, if ``text`` differs between them. May contain ``{days}``."""
    confirm_always: Callable[[], None] | None = None
    """Confirms it for the source's later files too; None if ``confirm`` is the only choice."""


class Finding(NamedTuple):
    """Calls that were set up at some time within a span, and that an account may lack or have wrongly."""

    kind: ItemKind
    partner: str
    from_ms: int
    until_ms: int
    size: Size
    is_passing: bool = False
    """They have only just been delivered."""
    spool: str = ""
    """The directory that has them, if they are dead letters."""
    other_partner: str = ""
    """The partner at their other side, whose account has them."""
    price: Quote | None = None
    """As in ``OpenSide``. With the wording ``other_charges``, the estimated difference."""
    wording: str = ""
    """A case of its kind that has its own text in ``KINDS``."""
    is_in_account: bool = False
    """The partner's account has them wrongly, so that a correction begins there."""
    holder: str = ""
    """The partner to whom the trunks have to be applied, if a move waits for that."""
    stops_closing: bool = True
    """False for a notice: a suspicion that is only shown, with its value."""
    is_task: bool = True
    """False if it concerns only the statements of its days."""
    question: Question | None = None
    advice: Advice | None = None
    """Replaces the text of its kind, if that cannot name the cause."""
    percent_done: int | None = None
    """As in ``OpenItem``."""
    is_size_known: bool = True
    """False if the size of a notice is too rough a guess to be shown."""


def question_id(*parts: object) -> str:
    """Return the ID of the question about something."""
    return sha256(ascii(parts).encode()).digest()[:ID_BYTES].hex()


def format_minute(time_ms: int) -> str:
    """Return a time in UTC, without its seconds and zone."""
    return format_time(time_ms)[:16].replace("T", " ")


def format_days(days: Iterable[int]) -> str:
    """Return each run of consecutive days."""
    runs = (sorted({first, last}) for first, last in runs_of(set(days)))
    return ", ".join(" to ".join(map(format_day, run)) for run in runs)


def list_names(unsorted: Iterable[str]) -> str:
    """Return the first few names in order, and the number of the others."""
    names = sorted(unsorted)
    more = f" and {len(names) - NAMES_MAX:,} more" if len(names) > NAMES_MAX else ""
    return ", ".join(names[:NAMES_MAX]) + more
