"""The reference carrier's calls in any mix of live CDRs and overlapping exports give the model's amounts and ratios.

For a long run, set LEDGERD_HISTORIES to a range of seeds, such as 1-50.
"""

import csv
import io
import os
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from functools import partial
from math import ceil
from random import Random
from typing import NamedTuple

import pytest
from harness.reference_carrier.installation import add_partner, chain_path, declare_trunks
from harness.reference_carrier.model import Model
from harness.reference_carrier.partners import INCOMING, REGION, Shape, make_partners
from harness.reference_carrier.traffic import Traffic

from tests.integration.service.test_reference_carrier import check_accounts
from tests.integration.service.virtual_kit import virtual_carrier
from tests.integration.service.whole_way_kit import RefusedError

TODAY = datetime.now(UTC).date()
FIRST_SEED, _, LAST_SEED = os.environ.get("LEDGERD_HISTORIES", "1-2").partition("-")


class Layout(NamedTuple):
    """How a switch writes its export."""

    without: frozenset[str] = frozenset()
    has_milliseconds: bool = False
    rounding_ms: int = 0

    @classmethod
    def draw(cls, draw):
        # Without both a Call-ID and the flag, a failover between two trunks of one supplier looks like a redial.
        optional = [draw.choice(["Call-ID", "Last CDR"]), "Answer Time", "Disconnect Time", "SIP Code"]
        without = frozenset(draw.sample(optional, draw.randrange(3)))
        return cls(without, has_milliseconds=draw.random() < 0.3, rounding_ms=draw.choice([0, 500]))

    def stamp(self, seconds):
        text = f"{datetime.fromtimestamp(float(seconds) + self.rounding_ms / 1000, UTC):%F %T.%f}"
        return text[: 23 if self.has_milliseconds else 19]

    def rows_of(self, call):
        """Yield a row for each supplier that was tried."""
        *_, whole = cdrs = call.cdrs()
        for cdr in cdrs:
            is_answered = cdr["sip_code"] == "200"
            yield {
                "Call-ID": call.call_id,
                "Setup Time": self.stamp(cdr["setup_time"]),
                "Answer Time": self.stamp(cdr["start_time"]) if is_answered else "",
                "Disconnect Time": self.stamp(cdr["end_time"]),
                "Calling Number": f"+{call.caller}",
                "Called Number In": user_of(cdr["to"]),
                "Called Number Out": user_of(cdr["ruri"]),
                "Billsec": ceil(call.talk_ms / 1000) if is_answered else 0,
                "SIP Code": cdr["sip_code"],
                "Last CDR": int(cdr is whole),
                **{name: (whole | cdr)[name] for name in ("src_ip", "src_port", "dst_ip", "dst_port")},
            }

    def write(self, calls):
        rows, text = [row for call in calls for row in self.rows_of(call)], io.StringIO()
        writer = csv.DictWriter(text, [name for name in rows[0] if name not in self.without], extrasaction="ignore")
        writer.writeheader()
        writer.writerows(rows)
        return text.getvalue()


def user_of(uri):
    return uri.removeprefix("sip:").partition("@")[0].replace("%23", "#")


def tech_prefixes(partners):
    trunks = (trunk for partner in partners for trunk in partner.trunks if trunk.direction == INCOMING)
    return tuple(trunk.tech_prefix.rstrip("#") for trunk in trunks if trunk.tech_prefix)


def put_instead(alpha, _method, path, body):
    return alpha.request("PUT", path, body)


def discard_doubts(alpha):
    """Decide that the possible duplicates are duplicates; return how many they were."""
    groups = alpha.request("GET", "/v1/rejected-calls")["groups"]
    for group in groups:
        assert group["may_be_duplicates"]
        assert "dead_letters" in [item["kind"] for item in alpha.request("GET", "/v1/reconciliation")["items"]]
        alpha.request(
            "POST", "/v1/rejected-calls", {"action": "discard", "cause": group["cause"], "last_ms": group["last_ms"]}
        )
    return sum(group["cdrs"] for group in groups)


def import_calls(alpha, partners, text):
    report = alpha.import_file(text, choices={"timezone": "UTC", "strip_prefix": tech_prefixes(partners)})
    assert (report["refusal"], report["questions"], report["unreadable"]) == ("", [], {})


@pytest.mark.parametrize("seed", range(int(FIRST_SEED), int(LAST_SEED or FIRST_SEED) + 1))
def test_amounts_and_answer_ratios_equal_the_model(tmp_path, seed):
    draw, shape = (
        Random(seed),
        Shape(today=TODAY, seed=seed, partners=5, with_ledgerd=0, days=3, prefixes=400, us_rows=60),
    )
    partners = make_partners(shape)
    traffic = Traffic(shape, partners)
    # The import removes a tech prefix from any number that begins with it, whichever trunk the call came over.
    calls = [call for call in traffic.history(400) if not call.called.startswith(tech_prefixes(partners))]
    live = [call for call in calls if draw.random() < 0.6]
    windows = [calls[:220], calls[100:300], calls[180:]]
    exports = [Layout.draw(draw).write(draw.choice([own, draw.sample(own, len(own))])) for own in windows]
    billed = [call._replace(refused_by=None) for call in calls[150:350] if call.talk_ms]
    exports.append(Layout(frozenset(["Setup Time", *draw.sample(["Call-ID", "Disconnect Time"], 1)])).write(billed))
    with virtual_carrier(tmp_path, agent_config=f'region = "{REGION}"\n') as alpha:
        for partner in partners:
            add_partner(alpha.request, shape, partner)
        for source in draw.sample([*exports, live[::2], live[1::2]], 6):
            if isinstance(source, str):
                import_calls(alpha, partners, source)
            else:
                alpha.post_cdrs(traffic.arrivals(source))
            alpha.advance(draw.choice([0, 15]))
        alpha.wait_until_idle()
        # Some numbers are held until their trunks' formats are known.
        for partner in partners:
            trunks = tuple(trunk._replace(is_format_declared=trunk.number_format != "+") for trunk in partner.trunks)
            declare_trunks(partial(put_instead, alpha), replace(partner, trunks=trunks))
        alpha.wait_until_idle()
        discard_doubts(alpha)
        check_accounts(alpha, partners, Model(calls))


def test_a_doubt_stops_the_closing_until_it_is_decided(tmp_path):
    shape = Shape(today=TODAY, partners=2, days=4, prefixes=400, us_rows=60)
    customer, _ = partners = make_partners(shape)
    traffic, period = Traffic(shape, partners), f"{shape.first_day}..{TODAY - timedelta(2)}"
    calls = traffic.history(100)
    in_whole_minutes = [call._replace(talk_ms=60_000 * ceil(call.talk_ms / 60_000)) for call in calls]
    closing = (
        f"{chain_path(customer)}/settlement/balances",
        {"partner": customer.name, "period": period, "step": "send"},
    )
    with virtual_carrier(tmp_path, agent_config=f'region = "{REGION}"\n') as alpha:
        for partner in partners:
            add_partner(alpha.request, shape, partner)
        alpha.post_cdrs(traffic.arrivals(calls))
        alpha.wait_until_idle()
        import_calls(alpha, partners, Layout(frozenset(["Call-ID"])).write(in_whole_minutes))
        alpha.wait_until_idle()
        with pytest.raises(RefusedError, match="could not be recorded"):
            alpha.request("POST", *closing)
        assert discard_doubts(alpha) == sum(-call.talk_ms % 60_000 > 1_000 for call in calls)
        check_accounts(alpha, partners, Model(calls))
        alpha.request("POST", *closing)
