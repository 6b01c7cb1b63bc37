"""Checks recorded calls against changed trunks, a few slots at a time, and reuses earlier results.

A *trunk* is a rule that assigns calls to a partner, for example by IP address. After a trunk changes, earlier calls may
be in the wrong partner's account. Finding them takes minutes for millions of calls, which is too long for one request.
This module divides that work and caches it. ``misrouted_calls`` compares one slot, and ``trunk_check`` makes tasks of
the results.

Terms:

- A *slot* is a quarter of an hour, named by its start, ``slot_ms``.
- The *scope* is the partner and the span of time that the caller asks about.
- A record is *selected* if ``CallFilter`` cannot rule out that a change concerns it. To compare it, its *CDR* (the
  switch's report of the call) is read from the *vault*, the store of private data.
- A *runner* runs one of the carrier's chains, and gives access to its records.

Steps of ``Comparison.advance``:

1. Survey the scope: read the count and checksum of each slot's records, without reading any CDR.
2. Keep the earlier results that the survey confirms.
3. Compare the other slots until the time is up.
4. Store the new results, and report the progress.

Example. A new trunk concerns four slots with equally many calls. A request has time for one, and reports 25 %. The next
continues with the other three, even after a restart. If a late call then arrives, only its slot and the two beside it
are compared again.

Invariant: a result is used only while the trunks, the records around its slot and the rates that it used are unchanged.
So a deck outdates only the slots in which calls of its own partner had to be valued.
An outdated result is not deleted: after a restart, it may be valid again as soon as all chains run.

Tests: tests/integration/legs/test_new_trunks.py and tests/integration/legs/test_late_trunk_changes.py.

Source: docs/operate/trunks.md, "Which calls are compared".
"""

import threading
import time
from collections import Counter, defaultdict
from collections.abc import Collection, Mapping, Sequence
from functools import partial
from hashlib import sha256
from typing import Final, NamedTuple

import msgspec

import ledgerd
from ledger.util.time_units import DAY_MS, QUARTER_HOUR_MS
from ledgerd.agent.call_counts import DELIVERED_AGAIN, DUPLICATE, read_counts_since
from ledgerd.carrier.backoffice.trunks.moves.call_filter import CallFilter
from ledgerd.carrier.backoffice.trunks.moves.misrouted_calls import MARGIN_MS, Difference, SlotComparison, Total
from ledgerd.carrier.backoffice.trunks.moves.recorded_sides import SlotSummaries, SlotSummary, read_slots
from ledgerd.carrier.backoffice.trunks.moves.slot_results import SlotResult, SlotResults
from ledgerd.carrier.mediation.router.router import Router
from ledgerd.carrier.mediation.router.trunk_changes import TrunkChange, TrunkState, hash_name
from ledgerd.carrier.service.carrier_service import CarrierService
from ledgerd.carrier.service.chain_runner import ChainRunner
from ledgerd.records.vault.vault import Vault

TRIAL_S: Final = 1.0
"""After comparing for this long, a request gives up if its pace shows that it would miss its deadline."""
_NEIGHBOURS_MS: Final = (-QUARTER_HOUR_MS, 0, QUARTER_HOUR_MS)
"""The offsets of the slots on whose records the result of a slot depends."""


class Period(NamedTuple):
    """The calls of one partner in a span of time, such as those of a statement."""

    partner: str
    """An empty name stands for all partners."""
    from_ms: int
    until_ms: int


class Compared(NamedTuple):
    """The results for the slots of a scope that have been compared so far."""

    results: list[SlotResult]
    percent_done: int
    """The share of its records that have been compared, rounded down."""


class _Basis(NamedTuple):
    """What a ``Comparison`` was created from. It must be replaced if any of this changes."""

    vault: Vault
    state: TrunkState
    retried_days: Collection[int]


class _Survey:
    """The present state of the slots in a scope, over all chains."""

    def __init__(self, resent: Mapping[int, int], terms_versions: Counter[str]) -> None:
        self._terms_versions = terms_versions
        """How often each partner's billing terms, which include the rates, have changed."""
        self.wanted = set[int]()
        """The slots that a change may concern."""
        self.records = Counter[int]()
        """The number of records in each slot."""
        self.selected = Counter[int]()
        """The number of records in each slot that have to be compared."""
        self._checksums = defaultdict[int, int](int)
        self._summaries = defaultdict[int, list[SlotSummary]](list)
        self._resent = resent
        """The number of calls that were received again, by day."""

    def add(self, summary: SlotSummary) -> None:
        """Add one chain's records of a slot. The order of the chains does not matter."""
        self._checksums[summary.slot_ms] ^= summary.checksum
        self._summaries[summary.slot_ms].append(summary)
        self.records[summary.slot_ms] += summary.records
        self.selected[summary.slot_ms] += summary.selected

    def inputs_of(self, slot_ms: int, totals: Mapping[Difference, Total]) -> tuple[int, ...]:
        """Return a value that changes whenever the result of a slot may, other than by prices and rates."""
        # A CDR that is sent again may fill a gap in the vault, which changes no account.
        resent_calls = self._resent[slot_ms // DAY_MS] if _lacks_cdrs(totals) else 0
        checksums = (self._checksums[slot_ms + step_ms] for step_ms in _NEIGHBOURS_MS)
        return *checksums, self.selected[slot_ms], resent_calls

    def price_checksums_of(self, slot_ms: int, partners: Collection[str]) -> dict[str, int]:
        """Return the checksum of each partner's recorded prices in a slot."""
        checksums = dict.fromkeys(partners, 0)
        for summary in self._summaries[slot_ms]:
            for partner in partners:
                checksums[partner] ^= summary.price_checksums.get(partner, 0)
        return checksums

    def terms_versions_of(self, partners: Collection[str]) -> dict[str, int]:
        """Return how often each partner's terms have changed."""
        return {partner: self._terms_versions[partner] for partner in partners}

    def confirms(self, slot_ms: int, result: SlotResult) -> bool:
        """Return whether an earlier result still holds."""
        has_present_rates = result.terms_versions == self.terms_versions_of(result.terms_versions)
        has_present_prices = result.price_checksums == self.price_checksums_of(slot_ms, result.price_checksums)
        return has_present_rates and has_present_prices and result.inputs == self.inputs_of(slot_ms, result.totals)


class Comparison:
    """The comparison for one state of the trunks. Methods block, are thread-safe, and raise LedgerError."""

    def __init__(self, service: CarrierService, state: TrunkState, retried_days: Collection[int]) -> None:
        """Continue from the stored results.

        ``retried_days`` are the days with rejected CDRs that were retried, on which ``CallFilter`` rules out less.
        """
        vault = service.router.vault
        self._basis = _Basis(vault, state, retried_days)
        self._changes = state.changes
        self._filter = CallFilter(state, partial(hash_name, vault), retried_days)
        self._results = SlotResults(vault, _version_of(service, state), state.changes)
        self._summaries: dict[str, SlotSummaries] = {}
        # There are two locks, so that a partner with nothing to compare does not wait for the calls of others.
        self._summarising = threading.Lock()
        self._comparing = threading.Lock()

    def is_for(self, service: CarrierService, state: TrunkState, retried_days: Collection[int]) -> bool:
        """Return whether this comparison is still valid, because nothing that it was created from has changed."""
        has_same_basis = self._basis == _Basis(service.router.vault, state, retried_days)
        return has_same_basis and self._results.version == _version_of(service, state)

    def slots_with_differences(self, partner: str) -> list[int]:
        """Return the slots in which a partner had differences when they were last compared."""
        slots = []
        # The copy lets other threads add results meanwhile.
        for slot_ms, result in self._results.by_slot.copy().items():
            if any(difference.partner == partner for difference in result.totals):
                slots.append(slot_ms)
        return slots

    def advance(
        self, service: CarrierService, runners: Mapping[str, ChainRunner], scope: Period, wait_s: float
    ) -> Compared:
        """Compare the slots of a scope that have no result, for about ``wait_s`` at most."""
        survey = self._survey(service.router, runners, scope)
        results = {
            slot_ms: result
            for slot_ms, result in self._results.by_slot.copy().items()
            if slot_ms in survey.wanted and survey.confirms(slot_ms, result)
        }

        pending = survey.wanted - results.keys()
        pending_records = sum(survey.selected[slot_ms] for slot_ms in pending)
        compared_records = 0
        began_s = time.monotonic()
        for slot_ms, sides in read_slots(runners, pending, survey.records, MARGIN_MS):
            with self._comparing:
                # Another thread may have been quicker.
                result = self._results.by_slot.get(slot_ms)
                if result is None or not survey.confirms(slot_ms, result):
                    result = self._compare(SlotComparison(service, runners, slot_ms, sides), slot_ms, survey)
                results[slot_ms] = self._results.by_slot[slot_ms] = result
            compared_records += survey.selected[slot_ms]
            # The time is checked last, so that every request makes progress.
            spent_s = time.monotonic() - began_s
            expected_s = spent_s * pending_records / compared_records
            is_pace_known = spent_s >= min(TRIAL_S, wait_s)
            would_miss_deadline = expected_s >= wait_s
            if is_pace_known and would_miss_deadline:
                break
        self._results.save(service.router.vault, pending & results.keys())

        total = sum(survey.selected[slot_ms] for slot_ms in survey.wanted)
        done = total - pending_records + compared_records
        return Compared(list(results.values()), 100 * done // total if total else 100)

    def _compare(self, slot: SlotComparison, slot_ms: int, survey: _Survey) -> SlotResult:
        """Compare one slot, and note what the result depends on."""
        totals = slot.compare(self._changes, self._filter)
        return SlotResult(
            inputs=survey.inputs_of(slot_ms, totals),
            totals=totals,
            price_checksums=survey.price_checksums_of(slot_ms, slot.priced_partners),
            terms_versions=survey.terms_versions_of(slot.quoted_partners),
            is_lasting=not (slot.has_unreadable_rates or _lacks_cdrs(totals)),
        )

    def _survey(self, router: Router, runners: Mapping[str, ChainRunner], scope: Period) -> _Survey:
        """Read the present state of a scope's slots from all chains."""
        followers = filter(None, (runner.settlement.follower for runner in runners.values()))
        terms_versions = sum((follower.count_terms_changes() for follower in followers), Counter[str]())
        survey = _Survey(_count_resent(router, runners, scope.from_ms), terms_versions)
        # Include the slots on either side, whose calls may pair with those in the scope.
        span_ms = scope.from_ms - QUARTER_HOUR_MS, scope.until_ms + QUARTER_HOUR_MS
        for name, runner in runners.items():
            with self._summarising:
                summaries = self._summaries.setdefault(name, SlotSummaries(self._filter)).read(runner, *span_ms)
            for summary in summaries:
                survey.add(summary)
                if _is_wanted(summary, scope, self._changes):
                    survey.wanted.add(summary.slot_ms)
        return survey


def _version_of(service: CarrierService, state: TrunkState) -> bytes:
    """Return a value that changes with whatever outdates all results, including a new release."""
    times_ms = [change.time_ms for change in state.changes]
    parts = service.router.table.assignments, service.platform.region, state.corrected_routes, times_ms
    return sha256(msgspec.json.encode([ledgerd.__version__, *parts])).digest()


def _lacks_cdrs(totals: Mapping[Difference, Total]) -> bool:
    """Return whether some calls could not be compared, because the vault does not have their CDRs."""
    return any(difference.kind == "uncomparable" for difference in totals)


def _is_wanted(summary: SlotSummary, scope: Period, changes: Sequence[TrunkChange]) -> bool:
    """Return whether a change may concern a record of the scope in a slot."""
    partners = summary.partners & {scope.partner} if scope.partner else summary.partners
    if not partners or not _has_slot(scope, summary.slot_ms):
        return False
    for change in changes:
        if _has_slot(change, summary.slot_ms):
            may_concern_partners = change.partners is None or not change.partners.isdisjoint(partners)
            if may_concern_partners:
                return True
    return False


def _has_slot(span: Period | TrunkChange, slot_ms: int) -> bool:
    """Return whether the slot that begins at ``slot_ms`` overlaps a span of time."""
    return span.from_ms - QUARTER_HOUR_MS < slot_ms < span.until_ms


def _count_resent(router: Router, runners: Mapping[str, ChainRunner], from_ms: int) -> Counter[int]:
    """Return by day how many calls the chains have received again."""
    resent = Counter[int]()
    for count in read_counts_since(router.vault, from_ms // DAY_MS, (DELIVERED_AGAIN,)):
        resent[count.day] += count.calls
    for agent in filter(None, (runner.agent for runner in runners.values())):
        for count in read_counts_since(agent.vault, from_ms // DAY_MS, (DUPLICATE,)):
            resent[count.day] += count.calls
    return resent
