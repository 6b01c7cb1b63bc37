"""A carrier whose partners all buy and sell, and a model of their statements that uses none of the product's code."""

import base64
import re
from collections import Counter
from contextlib import contextmanager
from datetime import timedelta
from decimal import Decimal
from typing import NamedTuple

from tests.integration.service.virtual_kit import VirtualCarrier, virtual_carrier
from tests.integration.service.whole_way_kit import until
from tests.virtual.dates import START

NOON = START.replace(hour=12, minute=0, second=0, microsecond=0) - timedelta(3)
DAY = str(NOON.date())
CENTS_PER_SECOND = {"beta": (7, 2), "gamma": (11, 3), "delta": (13, 5), "omega": (17, 1)}
"""What alpha charges each partner, and what it pays."""
PARTNERS = tuple(CENTS_PER_SECOND)
OWN = "alpha"


class Transit(NamedTuple):
    """A call as it really went. Alpha's own name, or none, stands for its subscribers."""

    customer: str
    supplier: str
    seconds: int


def model(calls):
    """Return the cents that each partner owes alpha; negative if alpha owes them."""
    cents = Counter()
    for customer, supplier, seconds in calls:
        cents[customer] += seconds * CENTS_PER_SECOND.get(customer, (0, 0))[0]
        cents[supplier] -= seconds * CENTS_PER_SECOND.get(supplier, (0, 0))[1]
    return {partner: cents[partner] for partner in PARTNERS}


def cdr(number, seconds, *, after_s=None, **fields):
    """Return a call to London, by default ``number`` minutes after noon."""
    start_s = NOON.timestamp() + (60 * number if after_s is None else after_s)
    return {
        "call_id": f"call-{number}",
        "from_tag": "a",
        "setup_time": f"{start_s:.3f}",
        "start_time": f"{start_s + 2:.3f}",
        "end_time": f"{start_s + 2 + seconds:.3f}",
        "sip_code": "200",
        "from": "sip:+33199001234@example.com",
        "to": f"sip:+442079460{number:03}@example.com",
    } | fields


def upload(text):
    return {"name": "file.csv", "data": base64.b64encode(text.encode()).decode()}


def _deck(cents):
    return upload(
        f"prefix,destination,rate,increment,currency\n44,United Kingdom,{Decimal(60 * cents) / 100},1/1,EUR\n"
    )


class TransitCarrier(VirtualCarrier):
    def add_partner(self, name, *, buys=True, sells=True):
        charged, paid = map(_deck, CENTS_PER_SECOND[name])
        decks = ({"prices": charged} if buys else {}) | ({"their_prices": paid} if sells else {})
        self.request("POST", "/v1/partners", {"partner": name, "answers": {"rate_unit": "minute"}, **decks})

    def account_request(self, partner, path, **body):
        body = {"partner": partner, "period": DAY} | body
        return self.request("POST", f"/chains/{partner}-own/v1/settlement/{path}", body)

    def apply_trunks(self, partner, **more):
        return self.account_request(partner, "corrections/reroute", reason="Wrong trunks", may_be_empty=True, **more)

    def statement(self, partner):
        return until(lambda: self.request("GET", f"/chains/{partner}-own/v1/settlement/statements/{partner}/{DAY}"))

    def cents(self):
        """Return the total of each partner's statement, as ``model`` does."""
        self.wait_until_idle()
        payments = {partner: self.statement(partner)["payments"] for partner in PARTNERS}
        return {
            partner: sum(int(100 * Decimal(each["amount"])) * (-1 if each["pays"] == OWN else 1) for each in own)
            for partner, own in payments.items()
        }

    def stopped(self):
        """Return the partners whose period cannot be closed because of calls."""
        codes = {partner: {each["code"] for each in self.statement(partner)["obstacles"]} for partner in PARTNERS}
        return {partner for partner in PARTNERS if codes[partner] & {"missing", "waiting"}}

    def noticed(self):
        """Return the partners whose period has a notice with a value about calls without a side."""
        notices = {partner: " ".join(self.statement(partner)["notices"]) for partner in PARTNERS}
        return {partner for partner in PARTNERS if re.search(r"no known \w+, worth about", notices[partner])}

    def tasks(self):
        items = self.request("GET", "/v1/reconciliation")["items"]
        return {item["kind"]: (item["size"]["calls"], item["worth"] and item["worth"]["amount"]) for item in items}


@contextmanager
def transit_carrier(folder, **tariffs):
    """Yield alpha with all partners, and no trunks but its own. tariffs: a partner's arguments for ``add_partner``."""
    with virtual_carrier(folder, kind=TransitCarrier) as alpha:
        for partner in PARTNERS:
            alpha.add_partner(partner, **tariffs.get(partner, {}))
        yield alpha
