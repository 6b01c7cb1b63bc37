"""Writes known calls in random combinations of the conventions of real exports, and judges how they are read.

The expected amounts come from a model that shares no code with the product. To try many seeds:

    python -m tests.ledgerd.file_checks.calls.conventions 0 10000
"""

import csv
import sys
import tempfile
from collections import Counter
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta
from pathlib import Path
from random import Random
from typing import NamedTuple
from zoneinfo import ZoneInfo

from ledger.errors import ConfigError
from ledgerd.file_checks.calls.call_file_pricing import rate_calls
from ledgerd.file_checks.calls.comparison import Comparison
from ledgerd.file_checks.verdict.assumptions import price_guesses
from ledgerd.file_checks.verdict.choices import Choices


class Home(NamedTuple):
    code: str
    zone: str
    trunk_prefix: str
    abroad: str
    own_numbers: str


HOMES = (
    Home("1", "America/New_York", "", "011", "141555501"),
    Home("44", "Europe/London", "0", "00", "4420794609"),
    Home("49", "Europe/Berlin", "0", "00", "4930231259"),
    Home("34", "Europe/Madrid", "", "00", "349100000"),
    Home("61", "Australia/Sydney", "0", "0011", "612555099"),
)
# Each lacks its last two digits. Without their country code, several are numbers of another country.
RANGES = (
    "121255501", "191755501", "164655501", "131255501", "4420794601", "4477009001", "4411349601", "4930231251",
    "49171392000", "331990012", "336399812", "349123456", "346123456", "612555012", "614915701", "9198123456",
    "2125201234",
)  # fmt: skip
RATES = {
    "1": 90, "1312": 400, "1605": 1500, "44": 120, "447": 850, "49": 150, "4917": 1100, "33": 180, "336": 1400,
    "34": 130, "346": 700, "61": 260, "614": 600, "91": 350, "212": 3000, "20": 2500, "64": 330, "30": 220, "7": 990,
    "31": 210, "2": 4000,
}  # fmt: skip
"""In 10^-4 a minute."""
PORTED_TO = "16055550100"
NAMES = {
    "start": ("Start Time", "Beginn", "Aloitusaika"), "answer": ("Answer Time", "Angenommen", "Vastausaika"),
    "end": ("End Time", "Ende", "Lopetusaika"), "caller": ("From", "Anrufer", "Soittaja"),
    "called": ("Called Number", "Zielrufnummer", "Kohde"), "talk": ("Duration", "Dauer", "Kesto"),
    "total": ("Total Duration", "Gesamtdauer", "Kokonaisaika"), "status": ("Status", "Ergebnis", "Tila"),
    "direction": ("Direction", "Richtung", "Suunta"), "row": ("id", "Nr", "Rivi"),
    "id": ("Call-ID", "Kennung", "Tunnus"), "charge": ("Cost", "Betrag", "Hinta"),
    "trunk": ("Trunk",) * 3, "lrn": ("LRN",) * 3,
}  # fmt: skip
LOCAL_TIMES = (
    "%Y-%m-%d %H:%M:%S", "%d/%m/%Y %H:%M:%S", "%m/%d/%Y %I:%M:%S %p", "%y-%m-%d %H:%M:%S", "%d.%m.%y %H:%M:%S",
    "%Y%m%d%H%M%S", "%d-%b-%Y %H:%M:%S",
)  # fmt: skip
ZONED_TIMES = ("%Y-%m-%dT%H:%M:%S%z", "%a, %d %b %Y %H:%M:%S %z", "%Y-%m-%d %H:%M:%S UTC", "%Y-%m-%dT%H:%M:%SZ", "unix")
DURATIONS = {
    "seconds": (str, "seconds"),
    "milliseconds": (lambda s: str(s * 1000), "milliseconds"),
    "minutes": (lambda s: f"{s / 60:.4f}", "minutes"),
    "rounded minutes": (lambda s: f"{s / 60:.2f}", "minutes"),
    "clock": (lambda s: str(timedelta(seconds=s)), ""),
    "short clock": (lambda s: f"{s // 60}:{s % 60:02}", "minutes"),
    "words": (lambda s: f"{s // 60}m {s % 60}s", ""),
}


@dataclass(frozen=True)
class Call:
    start: datetime
    ringing_s: int
    talk_s: int
    caller: str
    called: str
    kind: str = "outbound"
    lrn: str = ""

    @property
    def answer(self):
        return self.start + timedelta(seconds=self.ringing_s)


class Month:
    """The calls of two carriers, and a rate deck."""

    def __init__(self, random):
        self.random, self.home = random, random.choice(HOMES)
        self.first = datetime(2026, random.choice((7, 11)), random.choice((2, 5, 14, 24)), 6, tzinfo=UTC)
        self.span_s = random.choice((1, 4)) * 60_000
        self.step = random.choice((1, 6, 60))
        self.is_by_lrn = self.home.code == "1" and random.random() < 0.3
        self.change = (self.first + timedelta(days=1)).replace(hour=0) if random.random() < 0.4 else None
        self.overcharge = random.choice((1, 1, 2))
        self.mean_s = random.choice((7, 60, 180, 180))
        self.ranges = random.sample(RANGES, random.choice((2, 6, 17)))
        self.ours = [self.new_call() for _ in range(random.choice((12, 40, 80)))]
        self.theirs = [*self.ours[1:], self.new_call()]
        self.theirs[0] = replace(self.theirs[0], talk_s=self.theirs[0].talk_s + 30)

    def new_call(self, kind="outbound"):
        random = self.random
        own, other = (
            f"{self.home.own_numbers}{random.randrange(90, 94)}",
            f"{random.choice(self.ranges)}{random.randrange(10, 90)}",
        )
        talk_s = min(1 + int(random.expovariate(1 / self.mean_s)), 3000) if random.random() < 0.8 else 0
        extensions = (str(random.randrange(1100, 6200)), str(random.randrange(1100, 6200)))
        caller, called = {"inbound": (other, own), "internal": extensions}.get(kind, (own, other))
        lrn = (PORTED_TO if int(called) % 3 == 0 else called) if called[0] == "1" and len(called) == 11 else ""
        start = self.first + timedelta(seconds=random.randrange(self.span_s))
        return Call(start, random.randrange(2, 15), talk_s, caller, called, kind, lrn)

    def price(self, call):
        if not call.talk_s or call.kind != "outbound":
            return 0
        number = call.lrn if self.is_by_lrn and call.lrn else call.called
        rate = RATES[max((prefix for prefix in RATES if number.startswith(prefix)), key=len)]
        rate *= 2 if self.change and call.answer >= self.change else 1
        return (rate * -(-call.talk_s // self.step) * self.step + 30) // 60

    def write_deck(self, path):
        periods = [(1, datetime(2026, 1, 1, tzinfo=UTC)), *([(2, self.change)] if self.change else [])]
        rows = [
            f"{prefix},{rate * factor / 10_000},{self.step}/{self.step},{since:%Y-%m-%dT%H:%M:%SZ}"
            for prefix, rate in RATES.items()
            for factor, since in periods
        ]
        path.write_text("\n".join([f"{'LRN ' * self.is_by_lrn}Prefix,Rate (EUR),Increment,Effective Date", *rows]))


class Export:
    """One carrier's conventions. ``options`` are those that a person who knows them would give."""

    def __init__(self, month, side):
        self.month, self.side, self.random = month, side, (random := month.random)
        self.language = random.choice((0, 0, 1, 2, None))
        self.time_format = random.choice((*LOCAL_TIMES, *ZONED_TIMES))
        self.zone = random.choice(("UTC", month.home.zone))
        self.duration = random.choice(("seconds", "seconds", *DURATIONS))
        self.numbers = random.choice(("plus", "bare", "00", "dialled", "dialled", "spaced", "uri"))
        self.prefix = (
            random.choice(("4401", "77001", "9910#")) if self.numbers == "bare" and random.random() < 0.4 else ""
        )
        self.no_duration = random.choice(("0", "0", "", "NULL", "N/A", "\\N"))
        self.delimiter = random.choice(",,;\t|")
        times = random.choice(
            ("start talk", "start talk", "start answer end", "start answer end talk", "start end talk")
        )
        self.fields = [*times.split(), "caller", "called"]
        self.fields += [field for field in ("status", "row", "id") if random.random() < 0.3]
        self.fields += ["total"] if "talk" in self.fields and self.language != 0 and random.random() < 0.2 else []
        self.fields += ["charge"] if side == "theirs" and random.random() < 0.3 else []
        if side == "ours":
            self.fields += ["direction"] if random.random() < 0.3 else []
            # Nothing but a header can say what these are.
            self.language = self.language or 0 if month.is_by_lrn else self.language
            self.fields += ["trunk"] if self.language is not None and random.random() < 0.25 else []
            self.fields += ["lrn"] if month.is_by_lrn else []
        if random.random() < 0.5:
            random.shuffle(self.fields)

    def options(self):
        own = "" if self.side == "ours" else "theirs_"
        names = {field: self.name(field) for field in ("called", "caller", "talk", "charge") if field in self.fields}
        return {
            f"{own}timezone": self.zone,
            f"{own}duration_unit": DURATIONS[self.duration][1] if "talk" in self.fields else "",
            f"{self.side}_columns": names,
            "country": self.month.home.code,
            **({"where": ("Trunk=alpha",)} if "trunk" in self.fields else {}),
        }

    def date_order(self):
        return {"%d/": "day-first", "%d.": "day-first", "%m/": "month-first", "%y-": "year-first"}.get(
            self.time_format[:3]
        )

    def name(self, field):
        return f"column {self.fields.index(field) + 1}" if self.language is None else NAMES[field][self.language]

    def time(self, time):
        if self.time_format == "unix":
            return str(int(time.timestamp()))
        is_utc = self.time_format.endswith(("UTC", "Z"))
        return (time if is_utc else time.astimezone(ZoneInfo(self.zone))).strftime(self.time_format)

    def number(self, digits, prefix=""):
        home = self.month.home
        if len(digits) < 7:
            return digits
        national = home.trunk_prefix + digits.removeprefix(home.code)
        return {
            "plus": f"+{digits}",
            "bare": prefix + digits,
            "00": f"00{digits}",
            "dialled": national if digits.startswith(home.code) else home.abroad + digits,
            "spaced": f"+{digits[:2]} {digits[2:6]}-{digits[6:]}",
            "uri": f"sip:+{digits}@sbc.example",
        }[self.numbers]

    def cells(self, call, place):
        write, mark = DURATIONS[self.duration][0], "," if self.delimiter == ";" else "."
        has_one_time = "end" not in self.fields
        return {
            "start": self.time(call.answer if has_one_time and call.talk_s else call.start),
            "answer": self.time(call.answer) if call.talk_s else "",
            "end": self.time(call.answer + timedelta(seconds=call.talk_s)),
            "talk": write(call.talk_s).replace(".", mark) if call.talk_s else self.no_duration,
            "total": write(call.talk_s + call.ringing_s).replace(".", mark),
            "caller": self.number(call.caller),
            "called": self.number(call.called, self.prefix),
            "status": "ANSWERED" if call.talk_s else "NO ANSWER",
            "direction": {"other trunk": "outbound"}.get(call.kind, call.kind),
            "row": str(1000 + place),
            "id": f"{call.start:%d%H%M%S}-{call.called[-4:]}a@sbc.example",
            "charge": f"{self.month.price(call) * self.month.overcharge / 10_000:.4f}".replace(".", mark),
            "trunk": "bravo" if call.kind == "other trunk" else "alpha",
            "lrn": call.lrn,
        }

    def write(self, path, calls):
        """Write the calls, among others that are not the supplier's; return the number of rows of each kind."""
        random = self.random
        kinds = [kind for kind, field in (("inbound", "direction"), ("other trunk", "trunk")) if field in self.fields]
        kinds += ["internal"] if self.side == "ours" and random.random() < 0.3 else []
        calls = [*calls, *(self.month.new_call(kind) for kind in kinds for _ in range(8))]
        calls.sort(key=lambda call: call.start)
        rows = [
            [cells[field] for field in self.fields] for cells in map(self.cells, calls, range(len(calls)), strict=False)
        ]
        counts = Counter(
            call.kind if call.kind != "outbound" else "rated" if call.talk_s else "not answered" for call in calls
        )
        if self.language is not None:
            header = [self.name(field) for field in self.fields]
            if random.random() < 0.2:
                rows.insert(len(rows) // 2, header)
                counts["unreadable"] += 1
            rows = [*([["Call report"], []] if random.random() < 0.2 else []), header, *rows]
        with path.open("w", encoding=random.choice(("utf-8", "utf-8", "utf-8-sig", "utf-16")), newline="") as file:
            csv.writer(file, delimiter=self.delimiter).writerows(rows)
        return counts


def judge(seed, folder):
    """Return ``right``, ``flagged`` (provisional, and right with options) or what is wrong.

    Odd seeds rate our calls alone, as an invoice check does. Even ones compare both files.
    """
    month = Month(Random(seed))
    exports = [Export(month, side) for side in ("ours", "theirs")[: 2 - seed % 2]]
    paths, deck = [folder / f"{export.side}.csv" for export in exports], folder / "deck.csv"
    month.write_deck(deck)
    counts = [export.write(path, getattr(month, export.side)) for export, path in zip(exports, paths, strict=True)]
    expected = [sum(map(month.price, getattr(month, export.side))) for export in exports]
    expected += [expected[1] * month.overcharge] if "charge" in exports[-1].fields else []

    def read(choices):
        return Comparison(*paths, deck, choices) if len(paths) > 1 else rate_calls(paths[0], deck, choices)

    def evaluate(choices):
        with read(choices) as files:
            return files.totals()

    def is_right(totals):
        amounts = list(totals.amounts.values())
        return len(amounts) == len(expected) and all(
            abs(a - b) <= b / 200 for a, b in zip(amounts, expected, strict=True)
        )

    with read(Choices()) as files:
        totals, guesses, reconciliations = files.totals(), files.guesses(), files.reconciliations()
    if [file.rows for file in reconciliations] != [count.total() for count in counts]:
        return f"rows lost: {reconciliations} instead of {counts}"
    if is_right(totals):
        rated = [file.part("rated").rows for file in reconciliations]
        is_exact = list(totals.amounts.values()) == expected
        return "right" if not is_exact or rated == [count["rated"] for count in counts] else f"rated {rated}: {counts}"
    if not any(assumption.is_provisional for assumption in price_guesses(guesses, Choices(), totals, evaluate)):
        return f"silently wrong: {totals} instead of {expected}"
    if any("LRN is unknown" in guess.reading for guess in guesses):
        # No option can supply what neither file has.
        return "flagged"
    options = {name: value for export in exports for name, value in export.options().items()}
    orders = {export.date_order() for export in exports} - {None}
    answered = evaluate(Choices(**options, dates=orders.pop() if len(orders) == 1 else ""))
    return "flagged" if is_right(answered) else f"wrong with options: {answered} instead of {expected}"


def main(first, end):
    outcomes = Counter()
    for seed in range(first, end):
        with tempfile.TemporaryDirectory() as folder:
            try:
                outcome = judge(seed, Path(folder))
            except ConfigError as error:
                outcome = f"refused: {error}"
        outcomes[outcome.partition(":")[0]] += 1
        if outcome not in {"right", "flagged"}:
            print(seed, outcome, flush=True)
    print(dict(outcomes))
    return int(outcomes["right"] + outcomes["flagged"] < end - first)


if __name__ == "__main__":
    sys.exit(main(*map(int, sys.argv[1:])))
