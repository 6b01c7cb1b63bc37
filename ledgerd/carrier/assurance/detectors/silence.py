"""Finds busy trunks that have fallen silent.

The first hours of a silence are compared with the earlier days that were about as busy just before. The rest is
compared with the weakest of all days, so that weekends and holidays need no calendar.
"""

import math
import re
from array import array
from collections import defaultdict
from collections.abc import Iterator
from datetime import UTC, datetime
from typing import Final, NamedTuple

from ledger.util.time_units import DAY_MS, HOUR_MS, MINUTE_MS
from ledgerd.carrier.assurance.detectors.findings import CURRENT_MS, AlarmFinding, Amounts, Calls
from ledgerd.carrier.assurance.detectors.history import HISTORY_DAYS, Period
from ledgerd.carrier.assurance.detectors.history_sums import SLOT_MS, sides_sql

SILENT_TRUNK: Final = "silent-trunk"
SLOTS_PER_HOUR: Final = HOUR_MS // SLOT_MS
SLOTS_PER_DAY: Final = DAY_MS // SLOT_MS
SILENCE_MS_MIN: Final = 20 * MINUTE_MS
FILE_DELAY_MS: Final = HOUR_MS
"""A trunk whose latest CDR arrived later than this is fed by files."""
MISSING_CALLS_MIN: Final = 30
BUSY_DAYS_MIN: Final = 3
WEEK_DAYS: Final = 7
ONSET_SLOTS: Final = 3 * SLOTS_PER_HOUR
DAYS_PER_OUTAGE: Final = 10
"""One in so many earlier days is disregarded, because it may have had an outage."""


class Trunk(NamedTuple):
    """One direction of a trunk."""

    side: str
    partner: str
    name: str


ALL_TRUNKS: Final = Trunk("", "", "")
_MAY_NAME_A_PERSON: Final = re.compile(r"@|\d(?:[ ()-]*\d){5}")


class TrunkHistory:
    """The attempts on each trunk by ten-minute slot, and their charges."""

    def __init__(self, calls: Calls, history: Period) -> None:
        self._first_slot = history.from_ms // SLOT_MS
        self._counts: dict[Trunk, array[int]] = {}
        self._began: dict[Trunk, int] = {}
        self._charges = defaultdict[Trunk, Amounts](Amounts)
        ((first_ms,),) = calls.query(f"SELECT min(start_ms) FROM {calls.source.history_sql('past_trunks', history)}")
        for day in history.days(math.ceil((history.until_ms - first_ms) / DAY_MS) if first_ms else 0):
            for *names, currency, units, slots, counts in calls.query(
                f"""SELECT side, partner, name, currency, sum(units), list(slot), list(calls) FROM (
                    SELECT *, start_ms // {SLOT_MS} - {self._first_slot} AS slot
                    FROM {calls.source.history_sql("past_trunks", day)}
                ) GROUP BY side, partner, name, currency
                QUALIFY sum(sum(calls)) OVER (PARTITION BY side, partner, name) >= {MISSING_CALLS_MIN}"""
            ):
                if (trunk := Trunk(*names)) not in self._counts:
                    self._counts[trunk] = array("I", [0]) * (HISTORY_DAYS * SLOTS_PER_DAY)
                self._began[trunk] = min(self._began.get(trunk, slots[0]), *slots)
                self._charges[trunk].add(currency, units)
                by_slot = self._counts[trunk]
                for slot, count in zip(slots, counts, strict=True):
                    by_slot[slot] += count

    def missing_calls(self, trunk: Trunk, last_ms: int, until_ms: int, calls_before: int) -> int:
        """Return how many attempts even a weak day has during a silence. calls_before: in the hour before it."""
        if trunk not in self._counts:
            return 0
        first_slot = last_ms // SLOT_MS + 1 - self._first_slot
        slots = until_ms // SLOT_MS - self._first_slot - first_slot
        all_days = [calls for _, calls in self._earlier_days(trunk, first_slot, slots, calls_before)]
        missing = min(all_days) if len(all_days) >= WEEK_DAYS else 0
        onsets = self._earlier_days(trunk, first_slot, min(slots, ONSET_SLOTS), calls_before)
        busy_days = sorted(calls for before, calls in onsets if 2 * before >= calls_before)
        if calls_before >= MISSING_CALLS_MIN and len(busy_days) >= BUSY_DAYS_MIN:
            return max(missing, busy_days[len(busy_days) // DAYS_PER_OUTAGE])
        return missing

    def _earlier_days(self, trunk: Trunk, first_slot: int, slots: int, calls_before: int) -> Iterator[tuple[int, int]]:
        """Yield each day's attempts in the hour before some slots, and those in them, reduced to today's level."""
        counts = self._counts[trunk]
        for begin in range(first_slot, self._began[trunk] + SLOTS_PER_HOUR, -SLOTS_PER_DAY):
            if begin + slots <= len(counts):
                before = sum(counts[begin - SLOTS_PER_HOUR : begin])
                todays_level = min(calls_before / max(before, 1), 1)
                yield before, int(todays_level * sum(counts[begin : begin + slots]))

    def charges(self, trunk: Trunk, attempts: int) -> Amounts:
        """Return the usual charges for a number of attempts."""
        return self._charges[trunk].scaled(attempts / sum(self._counts[trunk]))

    def peak_hour(self, customer: str) -> int:
        """Return an upper bound of a customer's attempts in an hour."""
        peaks = (max(counts) for trunk, counts in self._counts.items() if trunk[:2] == ("customer", customer))
        return sum(peaks) * SLOTS_PER_HOUR


class SilenceDetector:
    """Remembers which CDRs arrived promptly, because the end of an imported file is not a silence."""

    def __init__(self) -> None:
        self._live = set[Trunk]()
        self._fed_by_files = set[Trunk]()
        self._checked_ms = 0
        self._latest: dict[Trunk, tuple[int, int]] = {}
        self._prompt_since_ms: int | None = None
        self._is_fed_continuously = False

    def find(self, calls: Calls, history: TrunkHistory, *, is_unchanged: bool = False) -> Iterator[AlarmFinding]:
        """Yield the trunks that are silent while others are not, and the whole company if all CDRs have stopped.

        is_unchanged: the calls are those of the previous check, and need not be read.
        """
        latest = self._latest if is_unchanged else _read_latest(calls)
        for trunk, (last_ms, _) in latest.items():
            if last_ms > self._latest.get(trunk, (0, 0))[0]:
                is_late = last_ms < self._checked_ms - FILE_DELAY_MS
                (self._fed_by_files.add if is_late else self._fed_by_files.discard)(trunk)
        self._latest = latest
        self._checked_ms = calls.now_ms
        newest_ms = max((last_ms for last_ms, _ in latest.values()), default=0)
        self._watch_feed(calls.now_ms, newest_ms)
        self._live &= latest.keys()
        for trunk, (last_ms, calls_before) in latest.items():
            if calls.now_ms - last_ms < SILENCE_MS_MIN:
                self._live.add(trunk)
            is_current = trunk in self._live or calls.now_ms - last_ms < CURRENT_MS
            until_ms = calls.now_ms if trunk == ALL_TRUNKS and self._is_fed_continuously else newest_ms
            if is_current and trunk not in self._fed_by_files and until_ms - last_ms >= SILENCE_MS_MIN:
                missing = history.missing_calls(trunk, last_ms, until_ms, calls_before)
                if missing >= MISSING_CALLS_MIN:
                    yield _describe(calls, trunk, last_ms, missing=missing, stake=history.charges(trunk, missing))

    def _watch_feed(self, now_ms: int, newest_ms: int) -> None:
        is_prompt = now_ms - newest_ms < SILENCE_MS_MIN
        self._prompt_since_ms = (self._prompt_since_ms or now_ms) if is_prompt else None
        if self._prompt_since_ms is not None and now_ms - self._prompt_since_ms >= HOUR_MS:
            self._is_fed_continuously = True


def _read_latest(calls: Calls) -> dict[Trunk, tuple[int, int]]:
    """Return the start of each trunk's last attempt, and the number of attempts in the hour before it."""
    rows = calls.query(
        f"""SELECT side, partner, name, max(last_ms), sum(calls) FILTER (slot > last_slot - {SLOTS_PER_HOUR}) FROM (
            SELECT side, partner, name, start_ms // {SLOT_MS} AS slot, max(start_ms) AS last_ms, count(*) AS calls,
                max(slot) OVER (PARTITION BY side, partner, name) AS last_slot
            FROM ({sides_sql(f"(FROM call WHERE {calls.ended_within(DAY_MS)})")}) GROUP BY side, partner, name, slot
        ) GROUP BY ALL"""
    )
    return {Trunk(*names): (last_ms, calls_before) for *names, last_ms, calls_before in rows}


def _describe(calls: Calls, trunk: Trunk, last_ms: int, *, missing: int, stake: Amounts) -> AlarmFinding:
    title = "No CDRs are arriving"
    filters = {}
    if _MAY_NAME_A_PERSON.search(trunk.name):
        # Alarms are stored and mailed, where an erasure would not reach them.
        trunk = trunk._replace(name="")
    if trunk != ALL_TRUNKS:
        direction = "from" if trunk.side == "customer" else "to"
        where = f" on trunk {trunk.name}" if trunk.name else " on one trunk"
        title = f"Calls {direction} {trunk.partner}{where} have stopped"
        filters = {trunk.side: trunk.partner, f"{trunk.side}_trunk": trunk.name}
    return AlarmFinding(
        kind=SILENT_TRUNK,
        partner=trunk.partner,
        subject=f"{trunk.side} trunk {trunk.name}".strip() if trunk.side else "",
        title=title,
        text=f"The last attempt was at {datetime.fromtimestamp(last_ms / 1000, UTC):%H:%M} UTC. At least {missing:,} "
        f"more were expected by now. Their estimated charges: {stake}.",
        stake=stake.total(calls),
        since_ms=last_ms,
        filters=filters,
    )
