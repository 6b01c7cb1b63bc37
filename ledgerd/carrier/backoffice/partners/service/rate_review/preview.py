"""Builds the preview of a deck that has been read but not stored.

Source: docs/settle/rates.md, "Preview a deck".
"""

from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from heapq import heappop, heappush
from typing import Final, get_args

from ledger.errors import ConfigError
from ledger.texts import Setting, Text
from ledgerd.base.runtime.clock import now_ms
from ledgerd.base.tables.file_reading import FileReading
from ledgerd.carrier.backoffice.partners.rate_drafts import DraftRates, describe_rated_number, format_start
from ledgerd.carrier.backoffice.partners.service.rate_review.effects import DeckEffects, describe_destination
from ledgerd.carrier.backoffice.partners.service.rate_review.traffic import RecentTraffic
from ledgerd.carrier.backoffice.partners.service.rate_review.views import CodeChange, CodeChanges, DeckPart, DeckPreview
from ledgerd.carrier.billing.terms.deck_terms import describe_rounding
from ledgerd.carrier.billing.terms.rate_views import rate_view
from ledgerd.rating.decks.price_conditions import describe_conditions
from ledgerd.rating.money import format_total
from ledgerd.rating.periods import Calendar
from ledgerd.rating.schedule.changes import Change, ChangeKind, compare_rates

LISTED_MAX: Final = 100
"""Number of changes of each kind that are listed."""
NOTES_MAX: Final = 100
DATED_CHANGES_MAX: Final = 100_000
"""Number of changes whose dates are compared with the deck's start."""


def build_preview(draft: DraftRates, traffic: RecentTraffic) -> DeckPreview:
    """Return how a deck was read and what it would change. Raises LedgerError."""
    upload = draft.upload
    deck = draft.deck.price_list
    effects = DeckEffects(draft, traffic)
    changes, has_split_codes = _compare(draft, effects)
    remarks = [
        *deck.readings[0].remarks,
        *(note for note in deck.notes if note not in deck.warnings),
        *(f"{guess.reading}, because {guess.evidence}" for guess in deck.guesses if guess.evidence),
        *(f"{column.label}: {column.format}" for column in deck.readings[0].columns if not column.column),
        deck.describe_assumed_unit(upload.terms.currency),
        describe_conditions(upload.terms.conditions),
        f"calls are {describe_rounding(upload.terms.rounding)}",
        describe_rated_number(draft),
        *effects.limits(),
        "the cost leaves out some new codes, which are longer than the digits stored for past calls" * has_split_codes,
    ]
    return DeckPreview(
        file=upload.file,
        mode=upload.mode,
        start=format_start(upload.effective_ms, draft.zone),
        currency=upload.terms.currency,
        columns=list(_describe_columns(deck.readings[0])),
        notes=[DeckPart(text, effect) for text, effect in deck.note_readings[:NOTES_MAX]],
        remarks=list(filter(None, (Text(remark).plain() for remark in remarks))),
        samples=effects.samples(),
        changes=changes,
        cost=effects.cost,
        warnings=[*filter(None, [draft.other_partner]), *effects.warnings(), *deck.warnings],
        first_rate="" if draft.before.uploads else format_start(draft.deck.first_rate_ms, draft.zone),
    )


def refuse_implausible(warnings: Sequence[str]) -> None:
    """Raise ConfigError if there are warnings, which the user has not confirmed."""
    if warnings:
        hint = Text("If this is correct, confirm it with ", Setting("is_confirmed", option="--yes"))
        raise ConfigError(f"the result is implausible: {'; '.join(warnings)}", hint=hint, reason="required")


def _describe_columns(reading: FileReading) -> Iterator[DeckPart]:
    columns = reading.columns + reading.further_columns
    for name in reading.names:
        uses = (f"{column.label} {column.format}".strip() for column in columns if column.column == name)
        yield DeckPart(name, "; ".join(uses))


def _compare(draft: DraftRates, effects: DeckEffects) -> tuple[CodeChanges, bool]:
    """Return the changes, and whether a new code may take some of the recent calls to a shorter one."""
    calendar = Calendar(((0, draft.zone),))
    start_ms = draft.upload.from_ms
    # A deck that is loaded late is taken to have arrived on its first day.
    notice_day = calendar.day_of(min(now_ms(), start_ms))
    notice_end_ms = calendar.start_ms(notice_day + draft.notice_days)
    counts = Counter[str]()
    short_notice = 0
    has_split_codes = False
    largest = defaultdict[str, list[tuple[int, bool, int, Change]]](list)
    changed_at_start = set[str]()
    for position, change in enumerate(compare_rates(draft.before, draft.after, start_ms)):
        if position == LISTED_MAX and not draft.before.uploads:
            counts = Counter(new=draft.upload.rates)
            break
        is_early = change.kind == "increase" and draft.notice_days > 0 and change.from_ms < notice_end_ms
        counts[change.kind] += 1
        short_notice += is_early
        if change.from_ms == start_ms and len(changed_at_start) < DATED_CHANGES_MAX:
            changed_at_start.add(change.prefix)
        if change.kind == "new" and not has_split_codes:
            has_split_codes = any(change.prefix[:length] in effects.called for length in range(1, len(change.prefix)))
        heappush(largest[change.kind], (abs(effects.by_code[change.prefix]), is_early, -position, change))
        if len(largest[change.kind]) > LISTED_MAX:
            heappop(largest[change.kind])
    listed = [
        CodeChange(
            prefix=change.prefix,
            destination=next(describe_destination(rate) for rate in (change.new, change.old) if rate),
            kind=change.kind,
            start=format_start(change.from_ms, draft.zone),
            old=None if change.old is None else rate_view(change.old),
            new=None if change.new is None else rate_view(change.new),
            is_short_notice=is_early,
            effect=format_total(effects.by_code[change.prefix]),
        )
        for _, is_early, _, change in sorted((entry for heap in largest.values() for entry in heap), reverse=True)
    ]
    dates = draft.deck.earlier_dates
    postponed_ms = [time_ms for time_ms, codes in dates.items() if not changed_at_start.isdisjoint(codes.split())]
    changes = CodeChanges(
        counts={kind: counts[kind] for kind in get_args(ChangeKind)},
        short_notice=short_notice,
        notice_days=draft.notice_days,
        notice_start=format_start(calendar.start_ms(notice_day), draft.zone),
        listed=listed,
        postponed_from=format_start(min(postponed_ms), draft.zone) if postponed_ms else "",
    )
    return changes, has_split_codes
