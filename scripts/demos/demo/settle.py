"""The demonstration of settlement: a carrier's accounts with one partner that runs ledgerd and two that do not.

Each command is shown as it is typed. The other steps make the requests that the web page would make.
"""

import argparse
from collections import Counter
from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from decimal import ROUND_HALF_UP, Decimal
from itertools import batched
from pathlib import Path
from typing import Any, Final

from harness.reference_carrier.installation import add_partner
from harness.reference_carrier.numbering import write_number
from harness.stage import NotHeld, Screen, held, start, until

from demos.demo import audit, month
from demos.demo.calls import (
    ADDRESSES,
    CENT,
    COUNTRIES,
    KINDS,
    NAMES,
    ONLY_BETA,
    OWN_ADDRESS,
    PRICES,
    TWICE,
    Day,
    Kind,
    make_day,
    price_list,
)
from demos.demo.carriers import ServedCarrier

CALLS_MIN, CALLS_MAX, CALLS = 100, 10_000, 1_000
POST_CDRS: Final = 1_000
EXAMPLE_NUMBER: Final = "442079460101"
SIDES: Final = (("ours", "theirs"), ("theirs", "ours"))
MIRRORED: Final = {f"only-{side}": f"only-{other}" for side, other in SIDES}
"""What one side calls an outcome that has another name on the other side."""


class Settlement:
    """The steps, in order."""

    def __init__(self, options: argparse.Namespace, folder: Path, screen: Screen) -> None:
        self.options, self.folder, self.screen = options, folder, screen
        self.carriers = [ServedCarrier(screen, folder, *names) for names in (NAMES, NAMES[::-1])]
        self.nodes = [carrier.service for carrier in self.carriers]
        self.midnight = datetime.now(UTC).replace(hour=0, minute=0, second=0, microsecond=0)
        self.date = self._date(month.AGREED_DAY)
        self.day: Day = make_day(self._midnight_ms(month.AGREED_DAY), options.calls)
        self.transit = month.Transit(self.midnight.date(), options.calls)

    def _date(self, days_ago: int) -> str:
        return (self.midnight - timedelta(days_ago)).date().isoformat()

    def _midnight_ms(self, days_ago: int) -> int:
        return int((self.midnight - timedelta(days_ago)).timestamp()) * 1000

    def run(self) -> None:
        self.begin()
        self.add_partners()
        self.agree()
        self.call()
        self.compare()
        self.dispute()
        self.balance()
        self.carry_on()
        self.close_periods()
        self.check_figures()
        audit.show_audit(self.carriers[0], self.screen, self.transit)
        if self.options.keep:
            self.keep()

    def begin(self) -> None:
        self.screen.title("Starting two carriers, each with its own service")
        for service in self.nodes:
            start(service)
        for service, country in zip(self.nodes, COUNTRIES, strict=True):
            service.wait_ready()
            self.screen.say(f"{service.name:<5} serves customers in {country}")
        ours, theirs = self.carriers
        invitation = ours.invite()
        code = {"code": invitation["code"]}
        fingerprint = theirs.send("/v1/join", code)["fingerprint"]
        confirmation = {"answer": "confirm", "fingerprint": fingerprint}
        ours.send(f"/v1/invitations/{invitation['id']}", confirmation)
        until(lambda: theirs.send("/v1/join", code | confirmation)["state"] == "complete", "beta to join")
        self.screen.say(f"alpha invites beta to a private chain, and both confirm the fingerprint {fingerprint}")
        for carrier, address in zip(self.carriers, reversed(ADDRESSES), strict=True):
            until(carrier.has_chain, f"{carrier.name}'s chain to start")
            for owner, value in ((carrier.partner, address), (carrier.name, OWN_ADDRESS)):
                carrier.send(f"/v1/trunks/{owner}", {"trunks": [{"field": "address", "value": value}]}, "PUT")

    def add_partners(self) -> None:
        self.screen.title("alpha adds two partners that do not run ledgerd")
        ours = self.carriers[0]
        for partner in self.transit.partners:
            add_partner(lambda method, path, body: ours.send(path, body, method), self.transit.shape, partner)
            self.screen.say(f"{partner.name} has new rates every week, and these trunks:")
            for trunk in partner.trunks:
                example = trunk.tech_prefix + write_number(EXAMPLE_NUMBER, trunk.number_format)
                self.screen.say(f"  {trunk.name:<24}at {trunk.address}, where +{EXAMPLE_NUMBER} is {example}")
        for batch in batched(self.transit.cdrs, POST_CDRS, strict=False):
            ours.post(batch)
        calls, answered = len(self.transit.calls), len(self.transit.margins())
        self.screen.say(f"alpha has passed {calls:,} calls from gamma to delta, of which {answered:,} were answered")

    def agree(self) -> None:
        self.screen.title("The carriers agree on their rates")
        ours, theirs = self.carriers
        decks = [ours.home / f"{name}.csv" for name in NAMES]
        for side, deck in enumerate(decks):
            deck.write_text(price_list(side))
            for _, destination, rate in PRICES[side]:
                self.screen.say(f"{NAMES[side]:<5} charges {rate} EUR per minute to {destination}")
        theirs.settle("agreement", "mailbox")
        lists = ("--prices", decks[0], "--their-prices", decks[1])
        offered = ours.settle("agreement", "propose", theirs.name, *lists, "--from", self.date)
        theirs.settle("agreement", "accept", ours.name, offered.split()[-1])

    def call(self) -> None:
        alpha, beta = NAMES
        self.screen.title(f"Each carrier independently records the {self.options.calls:,} calls made on {self.date}")
        self.screen.say(
            f"{alpha}'s customers made {self.day.handed[0]:,} calls to {COUNTRIES[1]}: {beta} charges {alpha}"
        )
        self.screen.say(
            f"{beta}'s customers made {self.day.handed[1]:,} calls to {COUNTRIES[0]}: {alpha} charges {beta}"
        )
        for carrier, documents in zip(self.carriers, self.day.documents, strict=True):
            carrier.post(documents)
            self.screen.say(f"{carrier.name} received {len(documents):,} records")

    def compare(self) -> None:
        self.screen.title("Each carrier finds the calls that differ, without exchanging any files")
        expected = Counter(
            {(kind.outcome, kind.why): count for kind, count in self.day.kinds.items() if kind is not TWICE}
        )
        ours = self._found(self.carriers[0], expected)
        mirrored = Counter({(MIRRORED.get(one, one), why): count for (one, why), count in expected.items()})
        theirs = _turned(self._found(self.carriers[1], mirrored))
        heads = ("calls", "alpha, EUR", "beta, EUR", "difference")
        self.screen.say(f"{'':<33}{'{:>5}{:>11}{:>11}{:>12}'.format(*heads)}   example (alpha's / beta's duration)")
        for kind in (kind for kind in KINDS if kind is not TWICE):
            # Of a record that only beta has, only beta knows where the call went.
            rows = theirs if kind is ONLY_BETA else ours
            self.screen.say(_line(kind, [row for row in rows if _kind_of(row) == (kind.outcome, kind.why)]))
        self.screen.say("to list these calls at any time, run: ledgerctl differences")
        beta, repeats = self.carriers[1], self.day.kinds[TWICE]
        until(lambda: beta.get("/v1/chains")["calls"]["repeated"] == repeats, f"{beta.name} to count its repeated CDRs")
        self.screen.say(f"calls that {beta.name} received twice, and recorded once: {repeats}")

    def _found(self, carrier: ServedCarrier, expected: Counter[tuple[str, str | None]]) -> list[dict[str, Any]]:
        """Return what a carrier finds, once that is all and nothing else."""
        rows: list[dict[str, Any]] = []

        def is_all() -> bool:
            rows[:] = carrier.differences()
            return Counter(map(_kind_of, rows)) == expected

        until(is_all, f"{carrier.name} to find {dict(expected)}")
        self.screen.say(f"{carrier.name} has found {len(rows)} calls that differ")
        return rows

    def dispute(self) -> None:
        self.screen.title("alpha disputes beta's statement")
        ours, theirs = self.carriers
        theirs.settle("statement", "send", ours.name, self.date)
        ours.settle("account", theirs.name, self.date)
        words = "Your switch missed the end of these calls"
        opened = ours.settle("dispute", "open", theirs.name, self.date, "--reason", "duration", "--comment", words)
        name = opened.split()[1]
        said = theirs.settle("dispute", "accept", name, "--comment", "Confirmed in our traces")
        held(f"dispute {name} is settled", "Closed (accepted)" in said)

    def balance(self) -> None:
        self.screen.title("The carriers agree on the amount to pay")
        ours, theirs = self.carriers
        theirs.settle("statement", "send", ours.name, self.date)
        self.screen.say("alpha accepts the remaining differences, which are too small to dispute")
        review = ours.review(theirs.name, self.date)
        (difference,) = review["differences"]
        accepted = ("--accept-difference", difference["amount"], "--digest", review["digest"][:16])
        ours.settle("statement", "agree", theirs.name, self.date, *accepted)
        page = ours.home / "balance.pdf"
        ours.settle("statement", "show", theirs.name, self.date, "--pdf", page)
        held("the statement is available as a PDF", page.read_bytes().startswith(b"%PDF"))

    def carry_on(self) -> None:
        self.screen.title(
            "Two more days of calls: beta sends a statement for the first, and one call differs on the second"
        )
        ours, theirs = self.carriers
        for side, carrier in enumerate(self.carriers):
            carrier.post(month.later_documents(self._midnight_ms(0), side))
        day = self._date(month.SENT_DAY)
        self._wait_for_statement(theirs, ours.name, ours.name, day, month.LATER_DAY_PRICE)
        theirs.settle("statement", "send", ours.name, day)

    def close_periods(self) -> None:
        self.screen.title("alpha closes a period with each of the other partners, and records a part payment")
        ours, periods = self.carriers[0], {}
        for partner in self.transit.partners:
            period = periods[partner] = self.transit.closed_period(partner)
            chain, amount = f"{partner.name}-own", abs(self.transit.closed(partner))
            self._wait_for_statement(ours, chain, partner.name, period, amount)
            request = {"partner": partner.name, "period": period, "step": "send"}
            ours.send(f"/chains/{chain}/v1/settlement/balances?wait=30", request)
            self.screen.say(f"{partner.name}: {amount} EUR for {period}")
        payment = {
            "partner": self.transit.customer.name,
            "period": periods[self.transit.customer],
            "date": self._date(1),
        }
        ours.send("/v1/payments", payment | {"reference": "TR-1042", "amount": str(month.PART_PAYMENT)})
        self.screen.say(f"gamma has paid {month.PART_PAYMENT} EUR, and the rest is overdue")

    def _wait_for_statement(
        self, carrier: ServedCarrier, chain: str, partner: str, period: str, amount: Decimal
    ) -> None:
        def is_ready() -> bool:
            review = carrier.get(f"/chains/{chain}/v1/settlement/statements/{partner}/{period}")
            amounts = [Decimal(each["amount"]) for each in review["payments"]] if review else []
            return amounts == [amount] and not review["obstacles"]

        until(is_ready, f"{carrier.name}'s statement of {amount} EUR for {partner}")

    def check_figures(self) -> None:
        self.screen.title("alpha's start page shows who owes whom, as calculated from the calls and rates")
        ours, expected = self.carriers[0], month.expected_figures(self.transit, self.day)
        shown: dict[tuple[str, str], Decimal] = {}

        def is_expected() -> bool:
            shown.clear()
            for position in (ours.get("/v1/money") or {}).get("partners", ()):
                for column in month.COLUMNS:
                    owed = position[column]
                    if amount := Decimal(owed["receivable"]) - Decimal(owed["payable"]):
                        shown[position["partner"], column] = amount
            return shown == expected

        try:
            until(is_expected, "the start page")
        except NotHeld:
            raise NotHeld(f"the start page shows {shown}, expected {expected}") from None
        self.screen.say("EUR owed to alpha; negative if alpha owes")
        self.screen.say(f"{'':<5}" + "".join(f"{title:>19}" for title in month.COLUMNS.values()))
        for name in sorted({name for name, _ in shown}):
            self.screen.say(f"{name:<5}" + "".join(f"{shown.get((name, each), '-'):>19}" for each in month.COLUMNS))
        days = f"first_day={self._date(month.DAYS)}&last_day={self._date(1)}"
        (route,) = ours.get(f"/v1/traffic?{days}&customer=gamma&supplier=delta&by=customer")["groups"]
        margin, margins = Decimal(route["margin"]), self.transit.margins()
        held("the margin covers each answered call", route["answered"] == len(margins))
        # The revenue and the cost are rounded to cents.
        held(f"the transit margin of {margin} is {sum(margins)}", abs(margin - sum(margins)) <= CENT)
        self.screen.say(f"the margin on the calls from gamma to delta is {margin} EUR")

    def keep(self) -> None:
        self.screen.title("Both carriers are still running (--keep). Open alpha's page first")
        for carrier in self.carriers:
            self.screen.say(f"{carrier.name:<5} {carrier.service.url}  token: {carrier.token}")
            self.screen.say(f"      to run commands as {carrier.name}: export LEDGERD_HOME={carrier.home}")
        pids = " ".join(str(one.process.pid) for one in self.nodes if one.process)
        self.screen.say(f"to stop them, run: kill {pids}; then remove {self.folder}")


def _kind_of(row: dict[str, Any]) -> tuple[str, str | None]:
    return row["outcome"], row["why"]


def _turned(rows: Sequence[dict[str, Any]]) -> list[dict[str, Any]]:
    """Return what one carrier has found as the other sees it."""
    sides = {f"{name}_{side}": f"{name}_{other}" for name in ("price", "seconds") for side, other in SIDES}
    return [
        {
            **row,
            **{name: row[other] for name, other in sides.items()},
            "outcome": MIRRORED.get(row["outcome"], row["outcome"]),
        }
        for row in rows
    ]


def _line(kind: Kind, rows: Sequence[dict[str, Any]]) -> str:
    """Return how many calls differ in one way, what they cost by either side's records, and one of them."""
    ours, theirs = (
        sum((Decimal(row[name] or 0) for row in rows), Decimal(0)).quantize(CENT, ROUND_HALF_UP)
        for name in ("price_ours", "price_theirs")
    )
    money = f"{ours:>11}{theirs:>11}{theirs - ours:>+12}"
    return f"{kind.text:<33}{len(rows):>5}{money}   {_example(rows[0])}"


def _example(row: dict[str, Any]) -> str:
    """Return a call as a person would name it."""
    seconds = [row[name] for name in ("seconds_ours", "seconds_theirs")]
    talk = " / ".join("-" if each is None else f"{each:,} s" for each in seconds)
    return f"{row['start'][11:16]} {row['destination']}: {talk}"
