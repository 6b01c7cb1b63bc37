"""What two carriers owe each other, and where each one's calls must be. It imports nothing from the product."""

from collections import Counter
from dataclasses import dataclass, field
from datetime import date, datetime, time
from typing import NamedTuple
from zoneinfo import ZoneInfo

NAMES = ("alpha", "beta")
NUMBERS = ("442079460100", "442079460177", "12025550100", "12025559999")


class Agreement(NamedTuple):
    first_day: date
    zone: str
    cents: int
    """Per second. One block of numbers, whose prefix reaches into the last four digits, costs five times as much."""

    @property
    def start_s(self):
        return datetime.combine(self.first_day, time(), ZoneInfo(self.zone)).timestamp()

    @property
    def deck(self):
        rate = 0.6 * self.cents
        rows = [f"44,UK,{rate:.2f}", f"1,USA,{rate:.2f}", f"12025550,High-cost block,{5 * rate:.2f}"]
        return "prefix,destination,rate,increment,currency\n" + "".join(f"{row},1/1,EUR\n" for row in rows)


@dataclass
class Call:
    call_id: str
    sender: str
    start_s: float
    seconds: int
    called: str
    tag: str = "a"
    addresses: dict[str, str] = field(default_factory=dict)
    """For each carrier that has received its CDR, the partner's address in it."""
    routed: set[str] = field(default_factory=set)
    """The carriers at which that address has been assigned since."""
    copies: Counter = field(default_factory=Counter)
    """How often each carrier has received it again."""
    dead: set[str] = field(default_factory=set)
    """The carriers that have an unreadable CDR of it."""
    only_by_api: set[str] = field(default_factory=set)
    """The carriers that have had its CDR only through the API, which stores it in another form."""
    copies_while_held: Counter[str] = field(default_factory=Counter)
    """The repeats of a held CDR, which never reach a chain. Other copies are held too, and compared afterwards."""


class Model:
    def __init__(self):
        self.calls, self.agreements = list[Call](), list[Agreement]()
        self.assigned = {name: set() for name in NAMES}
        self.duplicates_outcome = "duplicates"
        """Once the chain is closed, they count with its other calls that were not carried over."""

    def route(self):
        for call in self.calls:
            call.routed |= {name for name, address in call.addresses.items() if address in self.assigned[name]}

    def agreement_of(self, call):
        return next((each for each in reversed(self.agreements) if each.start_s <= call.start_s), None)

    def is_billable(self, call, name):
        return name in call.routed and self.agreement_of(call) is not None

    def is_level(self):
        """Return whether both carriers have the same calls in their accounts."""
        return all(self.is_billable(call, "alpha") == self.is_billable(call, "beta") for call in self.calls)

    def alpha_pays(self, calls=None):
        """Return in cents what alpha pays for the calls in its account."""
        return sum(
            self.agreement_of(call).cents
            * call.seconds
            * (5 if call.called.startswith("12025550") else 1)
            * (1 if call.sender == "alpha" else -1)
            for call in (self.calls if calls is None else calls)
            if self.is_billable(call, "alpha")
        )

    def outcomes(self, name):
        """Return how many of a carrier's calls, and seconds, have each outcome."""
        calls, seconds = Counter(), Counter()
        for call in self.calls:
            calls["dead_letters"] += name in call.dead
            if name in call.addresses:
                held = "no_agreement" if name in call.routed else "unassigned"
                own, of_copies = (
                    ("in_account", self.duplicates_outcome) if self.is_billable(call, name) else (held,) * 2
                )
                for each, count in (
                    (own, 1),
                    (of_copies, call.copies[name]),
                    ("duplicates", call.copies_while_held[name]),
                ):
                    calls[each] += count
                    seconds[each] += count * call.seconds
        return {outcome: (count, seconds[outcome]) for outcome, count in calls.items() if count}
