"""Finds the erased calls that a backdated deck may price by digits that their erasure has removed.

An erasure keeps the digits that the decks of that time need. If a later deck adds a longer code for the time of the
call, nothing shows whether the number had it. The call keeps the price of the shorter code, and a person accepts that
once: with the closing of its period or, if that was closed before the deck came, with the next one.

Source: docs/settle/own-statements.md, "Erased numbers".
"""

from collections import defaultdict
from collections.abc import Collection, Iterator, Sequence
from contextlib import suppress
from typing import Final, NamedTuple

from ledger.partner_references import UNKNOWN_ORIGIN
from ledgerd.carrier.billing.finding_kinds import KINDS, make_item
from ledgerd.carrier.billing.journal.own_journal import OwnJournal
from ledgerd.carrier.billing.legs.erased_calls import read_kept_files
from ledgerd.carrier.billing.statements.account_state import AccountState
from ledgerd.carrier.installation.reconciliation import OpenItem, Size
from ledgerd.rating.periods import Days
from ledgerd.rating.schedule.met_conditions import PriceError
from ledgerd.rating.schedule.rates import Tariff
from ledgerd.rating.schedule.store import Schedule
from ledgerd.rating.schedule.tariff_rates import TariffRates

_CALLS: Final = """SELECT place, direction, coalesce(product, ''), prefix, billed_ms,
        seen.answer_ms + coalesce(seen.shift_ms, 0), seconds_ours, origin
    FROM book.call_row JOIN book.seen ON place = record_ours AND seen.partner = call_row.partner
    WHERE seen.partner = $partner AND place IN (SELECT unnest(string_split($places, ' ')))
        AND record_ours IN (SELECT unnest(string_split($places, ' ')))
        AND seconds_ours > 0 AND prefix IS NOT NULL AND NOT is_duplicate"""


class _ErasedCall(NamedTuple):
    place: str
    direction: str
    product: str
    digits: str
    billed_ms: int
    answer_ms: int
    seconds: int
    origin: int | None


def find_shortened(account: AccountState, journal: OwnJournal, schedule: Schedule, days: Days) -> Iterator[OpenItem]:
    """Yield the item for such calls that a statement for some days bills or adjusts. Raises StoreError."""
    if not (files := read_kept_files(journal)):
        return
    at_erasure, at_closing = _count_rate_steps(journal, files)
    steps_by_place = {
        place: at_erasure[name] for name in sorted(files, key=at_erasure.__getitem__) for place in files[name]
    }
    places = [place for place, steps in steps_by_place.items() if steps < len(schedule.steps)]
    rows = account.tables.fetch_rows(_CALLS, {"partner": account.partner, "places": " ".join(places)}) if places else []
    groups = defaultdict[tuple[Tariff, int], list[_ErasedCall]](list)
    for call in map(_ErasedCall._make, rows):
        day = account.calendar.day_of(call.billed_ms)
        is_closed = day in account.closed.closed_by
        if is_closed or days[0] <= day <= days[1]:
            known_steps = max(steps_by_place[call.place], at_closing if is_closed else 0)
            groups[Tariff(account.partner, call.direction, call.product), known_steps].append(call)
    doubtful = [
        call
        for (tariff, steps), calls in groups.items()
        for call in _select_extended(
            calls, schedule.rates(tariff), Schedule(schedule.path, schedule.steps[:steps]).rates(tariff)
        )
    ]
    if doubtful:
        size = Size(len(doubtful), sum(call.seconds for call in doubtful))
        first_ms = min(call.billed_ms for call in doubtful)
        yield make_item("shortened", account.partner, size, first_ms, KINDS["shortened"].wordings[""])


def _count_rate_steps(journal: OwnJournal, names: Collection[str]) -> tuple[dict[str, int], int]:
    """Return how many steps the schedule had when each file was written, and at the last closing."""
    at_erasure = dict.fromkeys(names, journal.rate_steps)
    at_closing = 0
    steps = 0
    for entry in journal.entries():
        # The first step after an erasure names its file.
        at_erasure |= {name: steps for name in entry.digests or () if name in names}
        steps = entry.rate_steps or steps
        if entry.closing is not None:
            at_closing = steps
    return at_erasure, at_closing


def _select_extended(calls: Sequence[_ErasedCall], rates: TariffRates, known: TariffRates) -> Iterator[_ErasedCall]:
    """Yield the calls that a new, longer code would give another price. known: the rates before it may have come."""
    last_ms = max(call.answer_ms for call in calls)
    if not any(number not in known.uploads and upload.from_ms <= last_ms for number, upload in rates.uploads.items()):
        return
    kept = {call.digits for call in calls}
    # A call keeps no more digits than the longest code had, which may be only the country code.
    lengths = set(map(len, kept))
    longer = defaultdict[str, set[str]](set)
    for code in rates.prefixes():
        for digits in kept.intersection(code[:length] for length in lengths if length < len(code)):
            longer[digits].add(code)
    codes = set[str]().union(*longer.values())
    # If the number had begun with a code that was known, its erasure would have kept these digits.
    new_codes = codes - known.read(codes).keys()
    pricer = rates.pricer([*kept, *new_codes])
    for call in calls:
        details = call.origin or UNKNOWN_ORIGIN, call.answer_ms, call.seconds * 1000
        # A rate that cannot be applied is an obstacle of its own.
        with suppress(PriceError):
            prices = {pricer.price(digits, *details)[0] for digits in (call.digits, *longer[call.digits] & new_codes)}
            if len(prices) > 1:
                yield call
