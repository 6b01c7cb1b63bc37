"""Finds routes on which fewer calls are answered, or on which answers seem false.

Each route's sums are screened first, and each supplier's, which shows a fault on many small routes. Only the calls of
the few suspects are then read by customer, for ``blame``.
"""

from collections import Counter, defaultdict
from collections.abc import Collection, Iterator, Sequence
from operator import add
from typing import Any, Final, NamedTuple

from ledger.util.time_units import HOUR_MS, MINUTE_MS
from ledgerd.base.runtime.count_format import format_count
from ledgerd.base.tables.sql import render_sql
from ledgerd.carrier.assurance.detectors.blame import ATTEMPTS_MIN, CONFIRMED_SURPRISE_MIN, Blame, Cell, judge
from ledgerd.carrier.assurance.detectors.findings import AlarmFinding, Amounts, Calls, describe_customer
from ledgerd.carrier.assurance.detectors.history import Period
from ledgerd.carrier.assurance.detectors.history_sums import OUTCOME_COUNTS, OUTCOMES
from ledgerd.carrier.assurance.detectors.route_quality import KNOWN_CALLS_MIN, Route
from ledgerd.carrier.assurance.detectors.symptoms import ASR_DROP, SYMPTOMS, Symptom, Tally

WINDOWS_MS: Final = (30 * MINUTE_MS, HOUR_MS, 2 * HOUR_MS, 4 * HOUR_MS, 8 * HOUR_MS)
SCREENING_LEVEL_FACTOR: Final = 1.15
SCREENING_SURPRISE_MIN: Final = CONFIRMED_SURPRISE_MIN - 1
"""The screening is more lenient than the verdict, because it does not know the mix of customers."""
PRIOR_CALLS: Final = 30
"""A customer's or a supplier's history counts as much as its destination's once it has so many attempts."""
WORKING_DAY_MS: Final = 8 * HOUR_MS
SURGE_FACTOR: Final = 2
SURGE_CALLS_MIN: Final = 10
"""A surge exceeds by so many attempts ``SURGE_FACTOR`` times the customer's busiest day, spread over a working day."""
BUSY_RANGE_CALLS_MIN: Final = 6
BUSY_RANGE_SHARE_MIN: Final = 0.5
"""More attempts than usual are a surge too if this share was answered in one range, as by a conference bridge."""
COMPARED_ATTEMPTS_MIN: Final = 5
_Shares = Sequence[float]
"""For each of ``OUTCOMES``."""


class _Habit(NamedTuple):
    """A customer's calls to a destination."""

    shares: _Shares
    busiest_day: int


class _Attempts(NamedTuple):
    customer: str
    supplier: str
    destination: str
    attempts: int
    counts: Sequence[int]
    shares: _Shares
    is_surge: bool

    def cell(self, symptom: Symptom) -> Cell:
        return Cell(self.customer, self.supplier, symptom.tally(self.attempts, self.counts, self.shares), self.is_surge)


class AnswerDetector:
    """Knows the usual outcomes of the calls to each destination, by customer and by supplier."""

    def __init__(self, calls: Calls, history: Period) -> None:
        past = calls.source.history_sql("past_routes", history)
        sums = ", ".join(f"sum({name})" for name in ("calls", *OUTCOMES))
        self._destinations: dict[str, _Shares] = {
            destination: [count / attempts for count in counts]
            for destination, attempts, *counts in calls.query(
                f"SELECT destination, {sums} FROM {past} GROUP BY 1 HAVING sum(answered) >= {KNOWN_CALLS_MIN}"
            )
        }
        self._charges = defaultdict[str, Amounts](Amounts)
        """Of an average answered call."""
        for destination, currency, units in calls.query(
            f"""SELECT destination, currency, sum(units) / sum(sum(answered)) OVER (PARTITION BY destination)
            FROM {past} WHERE answered > 0 GROUP BY destination, currency"""
        ):
            self._charges[destination].add(currency, units)
        days = f"SELECT customer, destination, {', '.join(f'sum({name}) AS {name}' for name in ('calls', *OUTCOMES))}"
        self._habits = {
            (customer, destination): _Habit(_blend(counts, attempts, self._destinations[destination]), busiest_day)
            for customer, destination, busiest_day, attempts, *counts in calls.query(
                f"""SELECT customer, destination, max(calls), {sums}
                FROM ({days} FROM {past} GROUP BY customer, destination, start_ms) GROUP BY ALL"""
            )
            if destination in self._destinations
        }
        self._learn_routes(calls.query(f"SELECT supplier, destination, customer, {sums} FROM {past} GROUP BY ALL"))

    def _learn_routes(self, rows: Sequence[Any]) -> None:
        """Learn each route's shares, and by what factors it differs from the habits of its customers."""
        totals = defaultdict[Route, list[float]](lambda: [0.0] * (1 + 2 * len(OUTCOMES)))
        for supplier, destination, customer, attempts, *counts in rows:
            if (habit := self._habits.get((customer, destination))) is not None:
                terms = attempts, *counts, *(attempts * share for share in habit.shares)
                totals[supplier, destination] = list(map(add, totals[supplier, destination], terms, strict=True))
        self._routes: dict[Route, _Shares] = {}
        self._factors: dict[Route, _Shares] = {}
        for route, (attempts, *sums) in totals.items():
            prior = self._destinations[route[1] or ""]
            counts = sums[: len(OUTCOMES)]
            by_habit = sums[len(OUTCOMES) :]
            self._routes[route] = shares = _blend(counts, attempts, prior)
            pairs = zip(shares, _blend(by_habit, attempts, prior), strict=True)
            self._factors[route] = [share / usual if usual else 1 for share, usual in pairs]

    def find(self, calls: Calls, comparable: str) -> Iterator[AlarmFinding]:
        """Yield a finding for each route that has changed, or else for a supplier that has changed as a whole."""
        if not self._destinations:
            return
        findings: dict[tuple[str, str, str], AlarmFinding] = {}
        named = set[tuple[str, str]]()
        suspects = self._screen(calls, comparable)
        places = {name for *_, destinations in suspects for name in destinations}
        attempts = self._read_attempts(calls, comparable, places) if suspects else {}
        for (supplier, destination), window_ms, symptom, destinations in suspects:
            if destination is None and (symptom.kind, supplier) in named:
                continue
            rows = [row for name in destinations for row in attempts.get((window_ms, name), ())]
            verdict = judge(
                symptom, supplier, [row.cell(symptom) for row in rows], is_one_route=destination is not None
            )
            # Many short calls are a customer's own affair, and unrelated destinations do not fail together.
            if verdict is None or (verdict.party != "supplier" and (symptom.kind != ASR_DROP or destination is None)):
                continue
            named.add((symptom.kind, supplier))
            stake = self._estimate_stake(verdict, [row for row in rows if row.supplier == supplier])
            findings[symptom.kind, verdict.partner, destination or ""] = _describe(
                calls, symptom, verdict, destination=destination or "", window_ms=window_ms, stake=stake
            )
        # In a longer window, chance can make a general outage look like one supplier's.
        general = {(each.kind, each.subject) for each in findings.values() if each.incident == "destination"}
        yield from (each for each in findings.values() if each.incident or (each.kind, each.subject) not in general)

    def _screen(self, calls: Calls, comparable: str) -> list[tuple[Route, int, Symptom, Collection[str]]]:
        """Return the suspects with their destinations: the routes before the suppliers, and short windows first."""
        routes = defaultdict[Route, dict[int, Sequence[float]]](dict)
        width = len(OUTCOMES)
        served = defaultdict[str, set[str]](set)
        for supplier, destination, shortest, attempts, *counts in calls.query(
            f"""SELECT supplier, destination, {calls.shortest_window_sql(WINDOWS_MS)}, count(*), {OUTCOME_COUNTS}
            FROM call WHERE {calls.ended_within(max(WINDOWS_MS))} AND {comparable} GROUP BY ALL"""
        ):
            if shares := self._routes.get((supplier, destination)) or self._destinations.get(destination):
                served[supplier].add(destination)
                sums = routes[supplier, destination][shortest] = [
                    attempts,
                    *counts,
                    *(attempts * each for each in shares),
                ]
                whole = routes[supplier, None]
                whole[shortest] = list(map(add, whole[shortest], sums, strict=True)) if shortest in whole else sums
        suspects = list[tuple[Route, int, Symptom, Collection[str]]]()
        for route, parts in sorted(routes.items(), key=lambda item: item[0][1] is None):
            total = [0.0] * (1 + 2 * width)
            for index in sorted(parts):
                attempts, *sums = total = list(map(add, total, parts[index], strict=True))
                if attempts < ATTEMPTS_MIN:
                    continue
                shares = [each / attempts for each in sums[width:]]
                destinations = served[route[0]] if route[1] is None else [route[1]]
                suspects += (
                    (route, WINDOWS_MS[index], symptom, destinations)
                    for symptom in SYMPTOMS
                    if _is_suspect(symptom, symptom.tally(attempts, sums, shares))
                )
        return suspects

    def _read_attempts(
        self, calls: Calls, comparable: str, destinations: Collection[str]
    ) -> dict[tuple[int, str], list[_Attempts]]:
        """Return the attempts by window and destination. A customer that surges in one window does so in all."""
        shortest = f"{calls.shortest_window_sql(WINDOWS_MS)} AS shortest"
        wanted = render_sql(t"""call WHERE {calls.ended_within(max(WINDOWS_MS)):sql} AND {comparable:sql}
            AND destination IN ({destinations})""")
        windows = f"(VALUES {', '.join(map(str, enumerate(WINDOWS_MS)))}) windows (index, window_ms)"
        rows = calls.query(
            f"""SELECT window_ms, customer, supplier, destination, sum(attempts), sum(unrefused),
                {", ".join(f"sum({name})" for name in OUTCOMES)}
            FROM (
                SELECT customer, supplier, destination, {shortest},
                    count(*) AS attempts, count(if(sip_code // 100 = 5, NULL, 1)) AS unrefused,
                    {OUTCOME_COUNTS}
                FROM {wanted} GROUP BY ALL
            ) JOIN {windows} ON shortest <= index GROUP BY ALL""",
        )
        busiest_ranges = {
            (window_ms, customer, destination): answered
            for window_ms, customer, destination, answered in calls.query(
                f"""SELECT window_ms, customer, destination, max(answered) FROM (
                    SELECT window_ms, customer, destination, block, count(*) AS answered
                    FROM (SELECT *, {shortest} FROM {wanted} AND seconds > 0 AND block IS NOT NULL)
                    JOIN {windows} ON shortest <= index GROUP BY ALL HAVING answered >= {BUSY_RANGE_CALLS_MIN}
                ) GROUP BY ALL"""
            )
        }
        # Refused calls are retried, which is no surge of the customer's own.
        volumes = Counter[tuple[int, str, str]]()
        surges = set[tuple[str, str]]()
        for window_ms, customer, _, destination, _, unrefused, *_ in rows:
            volumes[window_ms, customer, destination] += unrefused
        for (window_ms, customer, destination), attempts in volumes.items():
            habit = self._habits.get((customer, destination))
            usual = habit.busiest_day * window_ms / WORKING_DAY_MS if habit else 0
            has_busy_range = busiest_ranges.get((window_ms, customer, destination), 0) > BUSY_RANGE_SHARE_MIN * attempts
            if attempts > (usual if has_busy_range else SURGE_FACTOR * usual + SURGE_CALLS_MIN):
                surges.add((customer, destination))
        result = defaultdict[tuple[int, str], list[_Attempts]](list)
        for window_ms, customer, supplier, destination, attempts, _, *counts in rows:
            habit = self._habits.get((customer, destination))
            shares = habit.shares if habit else self._destinations[destination]
            if factors := self._factors.get((supplier, destination)):
                shares = [share * factor for share, factor in zip(shares, factors, strict=True)]
            is_surge = (customer, destination) in surges
            result[window_ms, destination].append(
                _Attempts(customer, supplier, destination, attempts, counts=counts, shares=shares, is_surge=is_surge)
            )
        return result

    def _estimate_stake(self, verdict: Blame, rows: Sequence[_Attempts]) -> Amounts:
        """Return the usual charges for as many calls as were affected."""
        stake = Amounts()
        share = abs(verdict.tally.actual - verdict.tally.expected) / sum(row.attempts for row in rows)
        for row in rows:
            for currency, units in self._charges[row.destination].items():
                stake.add(currency, units * row.attempts * share)
        return stake


def _blend(counts: Sequence[float], attempts: float, prior: _Shares) -> _Shares:
    return [
        (count + PRIOR_CALLS * share) / (attempts + PRIOR_CALLS) for count, share in zip(counts, prior, strict=True)
    ]


def _is_suspect(symptom: Symptom, tally: Tally) -> bool:
    is_low = symptom.level(tally) <= SCREENING_LEVEL_FACTOR * symptom.level_max
    return is_low and symptom.surprise_below(tally) >= SCREENING_SURPRISE_MIN


def _describe(
    calls: Calls, symptom: Symptom, verdict: Blame, *, destination: str, window_ms: int, stake: Amounts
) -> AlarmFinding:
    def percent(count: float, tally: Tally) -> str:
        return f"{100 * count / tally.attempts:.0f} %"

    tally = verdict.tally
    others = verdict.others
    where = destination and f" to {destination}"
    name, compared, nobody = {
        "supplier": (
            f"{where} via {verdict.partner}",
            "Via other suppliers",
            "Other suppliers have too few calls to compare.",
        ),
        "customer": (
            f" from {describe_customer(verdict.partner)}{where}",
            "For other customers",
            "Several suppliers are affected.",
        ),
        "destination": (where, "", "Several customers and suppliers are affected."),
    }[verdict.party]
    change = (
        f"{percent(tally.actual, tally)} of {tally.attempts:,.0f} attempts from "
        f"{format_count(verdict.customers, 'customer')} {symptom.phrase}, usually {percent(tally.expected, tally)}"
    )
    comparison = (
        f"{compared}: {percent(others.actual, others)} of {others.attempts:,.0f}."
        if others.attempts >= COMPARED_ATTEMPTS_MIN
        else nobody
    )
    is_drop = symptom.kind == ASR_DROP
    return AlarmFinding(
        kind=symptom.kind,
        partner=verdict.partner,
        subject=destination,
        title=f"Fewer calls{name} are answered" if is_drop else f"Possible false answers on calls{name}",
        text=f"In {calls.describe_window(window_ms)}, {change}. {comparison} "
        f"Usual charges for as many calls as were {'lost' if is_drop else 'affected'}: {stake}.",
        stake=stake.total(calls),
        since_ms=calls.now_ms - window_ms,
        filters={verdict.party: verdict.partner, "destination": destination},
        incident="" if verdict.party == "supplier" else verdict.party,
        signs=() if is_drop else (change,),
    )
