"""The rule by which a rate deck amends or replaces earlier ones. Accounts, rate notices and file checks all use it.

A code that a deck lists keeps its earlier rates until its first row takes effect. From then on, only that deck's rows
apply. A code that the deck does not list is closed by a complete deck, and left alone by an amendment.

Source: docs/settle/rates.md, "How decks combine".
"""

from collections.abc import Iterable, Iterator, Sequence
from typing import Final, NamedTuple, Protocol

FOREVER_MS: Final = 2**62


class Dated(Protocol):
    """A row of a rate deck. One that expires when it takes effect closes its code."""

    @property
    def from_ms(self) -> int:
        """When the row takes effect."""

    @property
    def until_ms(self) -> int | None:
        """When the row expires; None or ``FOREVER_MS`` if it does not."""


class Layer[Row: Dated](NamedTuple):
    """What one deck says about one code: a prefix with a condition."""

    start_ms: int
    """The deck changes nothing before this time."""
    is_complete: bool
    rows: Sequence[Row]
    """The earliest first."""
    prior_rows: Sequence[Row] = ()
    """The rates that the deck quotes as the old ones. They apply only where no other rate does."""


class Span[Row: Dated](NamedTuple):
    """The time in which a row applies."""

    from_ms: int
    until_ms: int
    row: Row


def visible_spans[Row: Dated](
    layers: Iterable[Layer[Row]], from_ms: int = 0, until_ms: int = FOREVER_MS
) -> list[Span[Row]]:
    """Return the rows that apply to a code between two instants, the earliest first. layers: the latest first."""
    spans: list[Span[Row]] = []
    prior_spans: list[Span[Row]] = []
    overridden_ms = until_ms
    for layer in layers:
        start_ms = max(layer.start_ms, from_ms)
        if layer.prior_rows:
            prior_spans += _spans_within(layer.prior_rows, start_ms, overridden_ms)
        if layer.rows:
            spans[:0] = _spans_within(layer.rows, start_ms, overridden_ms)
            overridden_ms = min(overridden_ms, max(start_ms, layer.rows[0].from_ms))
        elif layer.is_complete:
            overridden_ms = min(overridden_ms, start_ms)
        if overridden_ms <= from_ms:
            break
    for prior in prior_spans:
        spans = sorted([*spans, *_uncovered_parts(prior, spans)], key=lambda span: span.from_ms)
    return spans


def _spans_within[Row: Dated](rows: Sequence[Row], from_ms: int, until_ms: int) -> Iterator[Span[Row]]:
    for following, row in enumerate(rows, 1):
        next_row_ms = rows[following].from_ms if following < len(rows) else FOREVER_MS
        expiry_ms = FOREVER_MS if row.until_ms is None else row.until_ms
        start_ms = max(row.from_ms, from_ms)
        end_ms = min(expiry_ms, next_row_ms, until_ms)
        if start_ms < end_ms:
            yield Span(start_ms, end_ms, row)


def _uncovered_parts[Row: Dated](wanted: Span[Row], covered: Sequence[Span[Row]]) -> Iterator[Span[Row]]:
    gap_starts = [0, *(span.until_ms for span in covered)]
    gap_ends = [*(span.from_ms for span in covered), FOREVER_MS]
    for gap_start_ms, gap_end_ms in zip(gap_starts, gap_ends, strict=True):
        start_ms = max(gap_start_ms, wanted.from_ms)
        end_ms = min(gap_end_ms, wanted.until_ms)
        if start_ms < end_ms:
            yield Span(start_ms, end_ms, wanted.row)
