"""A carrier that starts with files of earlier calls. A second to the United Kingdom costs one cent."""

import base64
from contextlib import contextmanager
from datetime import timedelta
from decimal import Decimal

import msgspec

from ledgerd.carrier.service import own_chain
from tests.integration.service.whole_way_kit import Service, speed_up, until
from tests.virtual.dates import first_noon

DECK = b"prefix,destination,rate,increment,currency\n44,United Kingdom,0.60,1/1,EUR\n45,Denmark,6.00,1/1,EUR\n"
SECONDS_BY_AGE = {400: 1_000, 360: 100, 200: 200, 70: 400, 3: 800}
COST = Decimal("15.00")
"""Of the calls that are less than a year old."""


def day(age):
    return (first_noon() - timedelta(age)).date()


def export(seconds_by_age=SECONDS_BY_AGE, trunk="", called="+442079460123"):
    rows = [
        f"{day(age)} 12:00:07,{called},{seconds}{trunk and ','}{trunk}\n" for age, seconds in seconds_by_age.items()
    ]
    return f"Start time,B number,Billsec{trunk and ',Egress trunk'}\n{''.join(rows)}"


class Newcomer(Service):
    def add_supplier(self, name, **more):
        deck = {"name": "deck.csv", "data": base64.b64encode(DECK).decode()}
        body = {"partner": name, "their_prices": deck, "answers": {"rate_unit": "minute"}}
        self.request("POST", "/v1/partners", body | more)

    def declare(self, name, partner, **more):
        trunk = {"partner": partner, "direction": "outgoing", "fields": {"Egress trunk": name}}
        until(lambda: self.request("PUT", f"/v1/declared-trunks/{name}", trunk | more))

    def owed_to(self, partner):
        accounts = self.request("GET", f"/chains/{partner}-own/v1/settlement/accounts")["accounts"]
        periods = [row for account in accounts if account["partner"] == partner for row in account["periods"]]
        payments = [payment for row in periods for payment in row["payments"]]
        return sum(Decimal(payment["amount"]) * (1 if payment["pays"] == self.name else -1) for payment in payments)

    def open_calls(self):
        return {item["kind"]: item["size"]["calls"] for item in self.request("GET", "/v1/reconciliation")["items"]}


@contextmanager
def newcomer(folder, monkeypatch):
    speed_up(monkeypatch)
    parameters = msgspec.structs.replace(own_chain.PARAMETERS, record_window_ms=own_chain.RECORD_WINDOW_MS)
    monkeypatch.setattr(own_chain, "PARAMETERS", parameters)
    service = Newcomer(folder, "alpha")
    service.carrier.agent_config.write_text('region = "DE"\n')
    service.start()
    try:
        yield service
    finally:
        service.stop()
