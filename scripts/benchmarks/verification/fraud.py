"""Fraud in a made-up month: how much of it is found, how soon, and how often honest people are suspected.

Beside the ledger's watch, the thresholds that proxies have: calls a minute, calls a day, calls at once, calls one after
another and the length of a call, for each customer and country (as in the module fraud_detection of OpenSIPS). They are
set as well as an operator could: for households, offices and call centres by themselves, just above the first week.
"""

import heapq
import time
from collections import Counter, deque
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field

from benchmarks.report import Figure
from benchmarks.scale import scaled
from benchmarks.verification.fraud_month import LEARNING_DAYS, START_MS, Call, Month
from ledger.util.time_units import DAY_MS, MINUTE_MS
from ledgerd.call_verification.fraud.countries import country_code_of
from ledgerd.call_verification.fraud.fraud_detector import FraudDetector

SEEDS = scaled((101, 102, 103), (101,))
"""Of months that nobody had seen when the watch was made."""
HOME = "44"


def run() -> list[Figure]:
    """Play the months to both."""
    months = [Month(seed, scale=scaled(1.0, 0.05)) for seed in SEEDS]
    began = time.process_time()
    watched = [_watch(month) for month in months]
    calls = sum(len(month.calls) for month in months)
    cpu_us = (time.process_time() - began) / calls * 1e6
    plain = [_hold_against_thresholds(month) for month in months]
    attacks = sum(len(month.attacks) for month in months)
    note = f"{attacks} attacks in {len(SEEDS)} made-up months, seeds {', '.join(map(str, SEEDS))}; {_missed(watched)}"
    weeks = len(SEEDS) * (28 - LEARNING_DAYS) / 7
    false, plain_false = (sum(score.false.total() for score in scores) / weeks for scores in (watched, plain))
    return [
        Figure("fraud_found_percent", "fraud found", _percent(watched, attacks), "%", note=note),
        Figure("fraud_false_per_week", "false alarms a week", false, "", note=_false(watched)),
        Figure("fraud_after_calls", "calls of an attack before it is found, median", _median(watched), ""),
        Figure("fraud_us_per_call", "watching a call", cpu_us, "us", note=f"{calls:,} calls"),
        Figure("", "the same by thresholds: found", _percent(plain, attacks), "%", note=_missed(plain)),
        Figure("", "the same by thresholds: false alarms a week", plain_false, ""),
        Figure("", "the same by thresholds: calls before it is found, median", _median(plain), ""),
    ]


@dataclass
class Score:
    """Which attacks were found, by which call of theirs; and what else there were alarms for."""

    month: Month
    found: dict[int, int] = field(default_factory=dict)
    false: Counter[str] = field(default_factory=Counter)

    def count(self, kind: str, shown: Sequence[int], now_ms: int) -> None:
        """Count an alarm: a right one if a call that it shows is of an attack."""
        calls = self.month.calls
        hits = {calls[number].attack for number in shown} - {-1}
        self.false[kind] += not hits
        for attack in hits - set(self.found):
            begin_ms = self.month.attacks[attack].begin_ms
            self.found[attack] = sum(call.attack == attack and begin_ms <= call.begin_ms < now_ms for call in calls)


def _watch(month: Month) -> Score:
    watch, score = FraudDetector(HOME, began_ms=START_MS), Score(month)
    for now_ms, event, number in events_of(month.calls):
        if event == "begun":
            call = month.calls[number]
            watch.on_call_started(number.to_bytes(4, "big"), call.caller, call.callee, now_ms, str(number))
            continue
        note = watch.on_call_answered if event == "answered" else watch.on_call_ended
        for finding in note(number.to_bytes(4, "big"), now_ms):
            score.count(finding.kind, [int(name) for name in finding.calls], now_ms)
    return score


def events_of(calls: Sequence[Call]) -> Iterator[tuple[int, str, int]]:
    """Yield when each call begins, is answered and ends, in order."""
    due: list[tuple[int, str, int]] = []
    for number, call in enumerate(calls):
        while due and due[0][0] <= call.begin_ms:
            yield heapq.heappop(due)
        yield call.begin_ms, "begun", number
        answer_ms = call.begin_ms + call.ring_ms
        if call.talk_ms:
            heapq.heappush(due, (answer_ms, "answered", number))
        heapq.heappush(due, (answer_ms + call.talk_ms, "ended", number))
    while due:
        yield heapq.heappop(due)


@dataclass
class Line:
    """What thresholds are held against: one customer's calls to one country."""

    minute: deque[int] = field(default_factory=deque)
    day: int = -1
    total: int = 0
    at_once: int = 0
    in_a_row: int = 0

    def begun(self, now_ms: int, *, is_same: bool) -> tuple[int, int, int, int]:
        """Take note of a call; return calls a minute, a day, at once and in a row."""
        self.minute.append(now_ms)
        while self.minute[0] <= now_ms - MINUTE_MS:
            self.minute.popleft()
        if now_ms // DAY_MS != self.day:
            self.day, self.total = now_ms // DAY_MS, 0
        self.total += 1
        self.at_once += 1
        self.in_a_row = self.in_a_row + 1 if is_same else 1
        return len(self.minute), self.total, self.at_once, self.in_a_row


def _hold_against_thresholds(month: Month) -> Score:
    score, lines, last = Score(month), {}, {}
    limits: dict[str, list[int]] = {}
    told: dict[tuple[str, str], int] = {}
    for now_ms, event, number in events_of(month.calls):
        call = month.calls[number]
        country = country_code_of(call.callee)
        if country == HOME or event == "answered":
            continue
        line = lines.setdefault((call.caller, country), Line())
        if event == "begun":
            values = [*line.begun(now_ms, is_same=last.get(call.caller) == country), 0]
            last[call.caller] = country
        else:
            line.at_once -= 1
            values = [0, 0, 0, 0, call.talk_ms]
        most = limits.setdefault(month.profile_of(call.caller), [0] * 5)
        if now_ms < START_MS + LEARNING_DAYS * DAY_MS:
            most[:] = map(max, most, values, strict=True)
        elif any(value > limit for value, limit in zip(values, most, strict=True)):
            key = (call.caller, country)
            if now_ms >= told.get(key, 0) + DAY_MS:
                told[key] = now_ms
                score.count("threshold", [number], now_ms)
    return score


def _percent(scores: Sequence[Score], attacks: int) -> float:
    return 100 * sum(len(score.found) for score in scores) / attacks


def _median(scores: Sequence[Score]) -> float:
    counts = sorted(count for score in scores for count in score.found.values())
    return counts[len(counts) // 2] if counts else 0


def _missed(scores: Sequence[Score]) -> str:
    """Return what was missed, by kind."""
    kinds = Counter(attack.kind for score in scores for attack in score.month.attacks)
    found = Counter(score.month.attacks[number].kind for score in scores for number in score.found)
    missed = [f"{count - found[kind]} of {count} {kind}" for kind, count in kinds.items() if found[kind] < count]
    return f"missed: {', '.join(missed) or 'none'}"


def _false(scores: Sequence[Score]) -> str:
    """Return what honest people were suspected of."""
    kinds = sum((score.false for score in scores), Counter())
    return ", ".join(f"{count} {kind}" for kind, count in kinds.most_common() if count)
