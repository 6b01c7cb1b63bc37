"""A carrier that sells to beta and buys from gamma, and calls whose amounts are easy to compute."""

import base64
import math
import random
import shutil
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from typing import NamedTuple

from typer.testing import CliRunner

from ledgerd.cli import ledgerctl
from tests.integration.service.virtual_kit import VirtualCarrier
from tests.virtual.dates import PRESENT, START

ADDRESSES = {"beta": "198.51.100.1", "gamma": "198.51.100.2"}
CENTS_A_MINUTE = {"beta": {"44": 6, "447": 18}, "gamma": {"44": 3, "447": 12}}
DAY = START.date() - timedelta(3)
REAL_DAY = PRESENT.date() - timedelta(3)
"""Takes the place of ``DAY`` in tests on real time."""
MIDNIGHT_S = datetime.fromisoformat(f"{DAY}T00:00:00Z").timestamp()


class Call(NamedTuple):
    serial: int
    setup_s: float
    talk_s: int
    called: str

    def cdr(self):
        return {
            "call_id": f"call-{self.serial}@example.com",
            "from_tag": "a",
            "setup_time": f"{self.setup_s:.3f}",
            "start_time": f"{self.setup_s + 5:.3f}",
            "end_time": f"{self.setup_s + 5 + self.talk_s:.3f}",
            "sip_code": "200",
            "from": f"sip:+3319900{self.serial:04}@example.com",
            "to": f"sip:{self.called}@example.com",
            "src_ip": ADDRESSES["beta"],
            "dst_ip": ADDRESSES["gamma"],
        }

    def row(self):
        setup, answer = (f"{datetime.fromtimestamp(int(self.setup_s) + ring, UTC):%F %T}" for ring in (0, 5))
        return f"{setup},{answer},+3319900{self.serial:04},{self.called},{self.talk_s},{','.join(ADDRESSES.values())}\n"


def make_calls(count, day=DAY):
    midnight_s = MIDNIGHT_S + (day - DAY).total_seconds()
    dice = random.Random(count)
    return [
        Call(serial, midnight_s + 900 * serial + dice.uniform(1, 99), dice.randint(20, 600), f"+{block}{serial:03}")
        for serial in range(count)
        for block in [dice.choice(["442079460", "447700900"])]
    ]


def amounts_of(calls, rates=CENTS_A_MINUTE):
    return {
        partner: Decimal(
            sum(own["447" if "+447" in call.called else "44"] * math.ceil(call.talk_s / 60) for call in calls)
        )
        / 100
        for partner, own in rates.items()
    }


def deck(cents):
    rows = "".join(f"{prefix},{rate / 100},60/60\n" for prefix, rate in cents.items())
    return upload(f"Prefix,Rate (EUR),Increment\n{rows}")


def upload(text):
    return {"name": "file.csv", "data": base64.b64encode(text.encode()).decode()}


def declare_trunk(service, partner):
    direction = "incoming" if partner == "beta" else "outgoing"
    trunk = {"partner": partner, "direction": direction, "address": [ADDRESSES[partner]]}
    service.request("PUT", f"/v1/declared-trunks/{partner}", trunk | {"number_format": "international"})


class Carrier(VirtualCarrier):
    day = DAY

    def add_partners(self, first_day=None, cycle="day", without_trunk=""):
        terms = {"first_day": str(first_day or self.day - timedelta(5)), "cycle": cycle}
        for name in ADDRESSES:
            side = "prices" if name == "beta" else "their_prices"
            self.request("POST", "/v1/partners", {"partner": name, side: deck(CENTS_A_MINUTE[name]), "terms": terms})
            if name != without_trunk:
                declare_trunk(self, name)

    def deliver(self, calls, source):
        if source == "live":
            self.post_cdrs(call.cdr() for call in calls)
        else:
            header = "Setup Time,Answer Time,Calling Number,Called Number,Billsec,Orig IP,Term IP\n"
            self.import_file(header + "".join(call.row() for call in calls), choices={"timezone": "UTC"})
        self.wait_until_idle()

    def back_up(self):
        folder = self.carrier.path.parent
        self.command("backup", folder / "carrier.backup")
        return folder / "carrier.backup"

    def put_back(self, backup, part):
        """Stop, restore a backup into a new directory, copy a part of it, and start again."""
        self.stop()
        restored = backup.with_name("restored")
        self.run("restore", backup, restored)
        if (restored / part).is_file():
            shutil.copy(restored / part, self.carrier.path / part)
        else:
            shutil.rmtree(self.carrier.path / part)
            shutil.copytree(restored / part, self.carrier.path / part)
        self.restart()

    def run(self, *words):
        return (
            CliRunner()
            .invoke(ledgerctl.app, list(map(str, words)), env={"LEDGERD_HOME": str(self.carrier.path)})
            .output
        )

    def rebuild_database(self):
        self.stop()
        (self.carrier.own_chain.settlement / "calls.duckdb").unlink()
        self.restart()
        self.wait_until_idle()

    def correct(self, partner, kind, **more):
        body = {"partner": partner, "period": str(self.day), "reason": "A mistake"} | more
        path, body = ("corrections/reroute", body) if kind == "reroute" else ("corrections", body | {"kind": kind})
        return self.request("POST", f"/chains/{partner}-own/v1/settlement/{path}", body)

    def close_day(self, *partners):
        amounts = {}
        for partner in partners or ADDRESSES:
            account = f"/chains/{partner}-own/v1/settlement"
            self.request("POST", f"{account}/balances", {"partner": partner, "period": str(self.day), "step": "send"})
            (payment,) = self.request("GET", f"{account}/statements/{partner}/{self.day}")["payments"]
            amounts[partner] = Decimal(payment["amount"])
        return amounts


class PresentCarrier(Carrier):
    """For a directory that an earlier release has run in, on real time."""

    day = REAL_DAY
