"""A service on virtual time takes files, and follows the calendar."""

import base64
from datetime import UTC, datetime
from decimal import Decimal

import pytest

from ledgerd.base.runtime.clock import now_ms
from tests.integration.service.history_kit import DECK, export
from tests.integration.service.virtual_kit import virtual_carrier
from tests.integration.service.whole_way_kit import OWN_ADDRESS, RefusedError
from tests.kits.service_kit import kamailio_cdr

BETA, ACCOUNT = "192.0.2.1", "/chains/beta-own/v1/settlement"
DAY_S = 86_400


def owed(alpha):
    (account,) = alpha.request("GET", f"{ACCOUNT}/accounts")["accounts"]
    return sum(Decimal(payment["amount"]) for period in account["periods"] for payment in period["payments"])


def test_a_day_can_be_closed_once_it_has_passed(tmp_path):
    with virtual_carrier(tmp_path, agent_config='region = "DE"\n') as alpha:
        alpha.restart(after_s=DAY_S - now_ms() // 1000 % DAY_S + DAY_S / 2)
        today = str(datetime.fromtimestamp(now_ms() / 1000, UTC).date())
        deck = {"name": "deck.csv", "data": base64.b64encode(DECK).decode()}
        partner = {"partner": "beta", "their_prices": deck, "trunks": [BETA], "terms": {"cycle": "day"}}
        alpha.request("POST", "/v1/partners", partner | {"answers": {"rate_unit": "minute"}})
        trunk = {"partner": "beta", "direction": "outgoing", "fields": {"Egress trunk": "out1"}}
        alpha.request("PUT", "/v1/declared-trunks/out1", trunk)
        alpha.import_file(export({1: 800}, "out1"), choices={"timezone": "UTC"})
        alpha.post_cdrs([kamailio_cdr("a", OWN_ADDRESS, BETA, talk_s=100, to="sip:+442079460123@example.net")])
        alpha.wait_until_idle()
        assert owed(alpha) == 9

        closing = {"partner": "beta", "period": today, "step": "send"}
        with pytest.raises(RefusedError, match="not ended"):
            alpha.request("POST", f"{ACCOUNT}/balances", closing)
        alpha.restart(after_s=2 * DAY_S)
        alpha.wait_until_idle()
        alpha.request("POST", f"{ACCOUNT}/balances", closing)
        (payment,) = alpha.request("GET", f"{ACCOUNT}/statements/beta/{today}")["payments"]
        assert payment["amount"] == "1.00"
