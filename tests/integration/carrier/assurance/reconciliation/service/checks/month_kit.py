"""A month of generated calls, the forms in which platforms report them, and what they cost."""

from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from math import ceil
from random import Random
from typing import NamedTuple

from tests.integration.legs.kit import ADDRESSES, DAY, Carrier, amounts_of
from tests.integration.service.virtual_kit import virtual_carrier
from tests.integration.service.whole_way_kit import until

FIRST_DAY = DAY - timedelta(27)
PERIOD = f"{FIRST_DAY}..{DAY}"
DAYS = range(28)
WORKDAYS = [day for day in DAYS if (FIRST_DAY + timedelta(day)).weekday() < 5]
_START_S = datetime.fromisoformat(f"{FIRST_DAY}T00:00:00Z").timestamp()


def at(day, hour):
    return _START_S + 86_400 * day + 3_600 * hour


class Call(NamedTuple):
    call_id: str
    setup_s: float
    ring_s: float
    exact_talk_s: float
    """0 if it was not answered."""
    caller: str
    called: str

    @property
    def talk_s(self):
        return ceil(self.exact_talk_s)

    @property
    def end_s(self):
        return self.setup_s + self.ring_s + self.exact_talk_s

    def cdr(self):
        final_s = self.setup_s + self.ring_s
        times = {"setup_time": self.setup_s, "start_time": final_s, "final_time": final_s, "end_time": self.end_s}
        return {name: f"{time_s:.3f}" for name, time_s in times.items()} | {
            "call_id": f"{self.call_id}@example.com",
            "from_tag": "a",
            "sip_code": "200" if self.talk_s else "486",
            "from": f"sip:{self.caller}@example.com",
            "to": f"sip:{self.called}@example.com",
            "src_ip": ADDRESSES["beta"],
            "dst_ip": ADDRESSES["gamma"],
        }


def _stamp(time_s):
    return f"{datetime.fromtimestamp(int(time_s), UTC):%F %T}"


def switch_export(calls):
    """Return every attempt, with its Call-ID."""
    lines = ["Call-ID,Setup Time,Answer Time,Calling Number,Called Number,Billsec,Orig IP,Term IP"]
    for call in sorted(calls, key=lambda call: call.end_s):
        answer = _stamp(call.setup_s + call.ring_s) if call.talk_s else ""
        cells = call.call_id, _stamp(call.setup_s), answer, call.caller, call.called, call.talk_s, *ADDRESSES.values()
        lines.append(",".join(map(str, cells)))
    return "\n".join(lines)


def billing_report(calls):
    """Return the answered calls, without an identifier."""
    lines = ["connect_time,ani,dnis,billsec,src_ip,dst_ip"]
    for call in sorted((call for call in calls if call.talk_s), key=lambda call: call.end_s):
        cells = _stamp(call.setup_s + call.ring_s), call.caller, call.called, call.talk_s, *ADDRESSES.values()
        lines.append(",".join(map(str, cells)))
    return "\n".join(lines)


class Traffic(Random):
    def number(self):
        return f"+{self.choice(['442079460', '447700900'])}{self.randrange(1_000):03}"

    def call(self, setup_s, *, talk_s=None, caller=None, called=None):
        if talk_s is None:
            talk_s = min(1 + self.lognormvariate(4, 1), 3_000) if self.random() < 0.7 else 0
        return Call(
            call_id=f"{self.getrandbits(64):016x}",
            setup_s=round(setup_s, 3),
            ring_s=round(self.uniform(1, 15), 3),
            exact_talk_s=round(talk_s, 3),
            caller=caller or f"+3319900{self.randrange(10_000):04}",
            called=called or self.number(),
        )

    def calls(self, daily, *, days=DAYS, hours=(0.1, 23.5), **fixed):
        counts = {day: round(daily * self.lognormvariate(0, 0.15)) for day in days}
        return [self.call(at(day, self.uniform(*hours)), **fixed) for day in days for _ in range(counts[day])]


class MonthCarrier(Carrier):
    def send(self, calls):
        self.post_cdrs(call.cdr() for call in sorted(calls, key=lambda call: call.end_s))
        self.wait_until_idle()

    def load(self, text, name="calls.csv", zone="UTC"):
        report = self.import_file(text, name, choices={"timezone": zone})
        self.wait_until_idle()
        return report

    def review_month(self, partner):
        path = f"/chains/{partner}-own/v1/settlement/statements/{partner}/{PERIOD}"
        return until(
            lambda: self.request("GET", path),
            lambda review: all(obstacle["code"] not in {"waiting", "unread"} for obstacle in review["obstacles"]),
        )

    def stops(self, partner="beta"):
        return [obstacle["text"] for obstacle in self.review_month(partner)["obstacles"]]

    def assert_closes_with(self, calls):
        """Close both accounts without an override, and compare their amounts with the model."""
        for partner, amount in amounts_of(calls).items():
            assert self.stops(partner) == []
            closing = {"partner": partner, "period": PERIOD, "step": "send"}
            self.request("POST", f"/chains/{partner}-own/v1/settlement/balances", closing)
            (payment,) = self.review_month(partner)["payments"]
            assert Decimal(payment["amount"]) == amount


@contextmanager
def month_carrier(folder):
    with virtual_carrier(folder, kind=MonthCarrier) as alpha:
        alpha.add_partners(FIRST_DAY)
        yield alpha
