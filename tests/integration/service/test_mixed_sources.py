"""The reference carrier's calls in any mix of live CDRs and overlapping exports give the model's amounts and ratios.

That includes exports in the wrong time zone, or with billed minutes, other numbers or other Call-IDs.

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
from harness.reference_carrier.installation import add_partner, chain_path, declare_trunks, read_balances
from harness.reference_carrier.model import Model
from harness.reference_carrier.partners import INCOMING, REGION, Shape, make_partners
from harness.reference_carrier.traffic import Traffic

from tests.integration.service.test_reference_carrier import check_accounts
from tests.integration.service.virtual_kit import virtual_carrier
from tests.integration.service.whole_way_kit import RefusedError
from tests.virtual.dates import START

TODAY = START.date()
FIRST_SEED, _, LAST_SEED = os.environ.get("LEDGERD_HISTORIES", "1-2").partition("-")
SEEDS = range(int(FIRST_SEED), int(LAST_SEED or FIRST_SEED) + 1)


class Layout(NamedTuple):
    """How a switch writes its export."""

    without: frozenset[str] = frozenset()
    has_milliseconds: bool = False
    rounding_ms: int = 0

    @classmethod
    def draw(cls, draw):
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


class Flaws(NamedTuple):
    """How an export misreports the calls that other sources have too."""

    shift_s: int = 0
    has_billed_minutes: bool = False
    has_other_callers: bool = False
    has_other_call_ids: bool = False
    has_other_called: bool = False

    @classmethod
    def draw(cls, draw):
        shift_s = draw.choice([0, 3_600 * draw.choice([-5, 1, 2]), draw.choice([-1, 1]) * draw.randrange(10, 5_000)])
        return cls(shift_s, *(draw.random() < 0.5 for _ in range(3)))

    @classmethod
    def draw_recognisable(cls, draw):
        """Return flaws that leave enough of each call to recognise its copy, even if it was not answered."""
        zone_s = 3_600 * draw.choice([-5, 1, 2])
        flaws = [cls(zone_s), cls(zone_s, has_other_callers=True), cls(has_billed_minutes=True)]
        return draw.choice(flaws)._replace(has_other_call_ids=draw.random() < 0.5)

    def apply(self, call):
        """Return the call as the export has it, which is also how it is billed if no other source has it."""
        return call._replace(
            setup_ms=call.setup_ms + 1000 * self.shift_s,
            talk_ms=60_000 * ceil(call.talk_ms / 60_000) if self.has_billed_minutes else call.talk_ms,
            caller=call.caller[:-4] + call.caller[:-5:-1] if self.has_other_callers else call.caller,
            call_id=f"b-{call.call_id}" if self.has_other_call_ids else call.call_id,
            called=call.called[:-2] + f"{(int(call.called[-2:]) + 37) % 100:02}"
            if self.has_other_called
            else call.called,
        )


def user_of(uri):
    return uri.removeprefix("sip:").partition("@")[0].replace("%23", "#")


def tech_prefixes(partners):
    trunks = (trunk for partner in partners for trunk in partner.trunks if trunk.direction == INCOMING)
    return tuple(trunk.tech_prefix.rstrip("#") for trunk in trunks if trunk.tech_prefix)


def put_instead(alpha, _method, path, body):
    return alpha.request("PUT", path, body)


def discard(alpha, group):
    body = {"action": "discard", "cause": group["cause"], "last_ms": group["last_ms"]}
    alpha.request("POST", "/v1/rejected-calls", body)


def discard_doubts(alpha):
    """Decide that the possible duplicates are duplicates; return how many they were."""
    groups = alpha.request("GET", "/v1/rejected-calls")["groups"]
    for group in groups:
        assert group["may_be_duplicates"]
        assert "dead_letters" in [item["kind"] for item in alpha.request("GET", "/v1/reconciliation")["items"]]
        discard(alpha, group)
    return sum(group["cdrs"] for group in groups)


def import_calls(alpha, partners, text):
    report = alpha.import_file(text, choices={"timezone": "UTC", "strip_prefix": tech_prefixes(partners)})
    assert (report["refusal"], report["questions"], report["unreadable"]) == ("", [], {})


def declare_formats(alpha, partners):
    """Release the calls whose numbers are held until their trunks' formats are known."""
    alpha.wait_until_idle()
    for partner in partners:
        trunks = tuple(trunk._replace(is_format_declared=trunk.number_format != "+") for trunk in partner.trunks)
        declare_trunks(partial(put_instead, alpha), replace(partner, trunks=trunks))
    alpha.wait_until_idle()


@pytest.mark.parametrize("seed", SEEDS)
def test_an_export_that_does_not_mark_failovers_gives_the_amounts_of_the_model(tmp_path, seed):
    """Without a Call-ID and the flag, a failover between two trunks of one supplier looks like a redial."""
    draw = Random(seed)
    shape = Shape(today=TODAY, seed=seed, partners=5, with_ledgerd=0, days=3, prefixes=400, us_rows=60)
    partners = make_partners(shape)
    calls = [
        call for call in Traffic(shape, partners).history(400) if not call.called.startswith(tech_prefixes(partners))
    ]
    layout, model = Layout.draw(draw), Model(calls)
    with virtual_carrier(tmp_path, agent_config=f'region = "{REGION}"\n') as alpha:
        for partner in partners:
            add_partner(alpha.request, shape, partner)
        declare_formats(alpha, partners)
        import_calls(alpha, partners, layout._replace(without=layout.without | {"Call-ID", "Last CDR"}).write(calls))
        alpha.wait_until_idle()
        assert alpha.request("GET", "/v1/reconciliation")["items"] == []
        excess = []
        for partner in partners:
            assert read_balances(alpha.request, partner) == model.balances(partner)
            figures = alpha.request("GET", f"{chain_path(partner)}/records/figures?carrier=alpha")["total"]
            excess.append(figures["records"] - model.attempts[partner])
        assert min(excess) == 0
        assert sum(excess) <= sum(call.refused_by is not None for call in calls)


@pytest.mark.parametrize("seed", SEEDS)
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
        declare_formats(alpha, partners)
        discard_doubts(alpha)
        check_accounts(alpha, partners, Model(calls))


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("has_other_called", [False, True], ids=["same called", "other called"])
def test_flawed_exports_give_the_model_once_their_doubtful_rows_are_discarded(tmp_path, seed, has_other_called):
    draw = Random(seed)
    shape = Shape(today=TODAY, seed=seed, partners=5, with_ledgerd=0, days=5, prefixes=400, us_rows=60)
    partners = make_partners(shape)
    traffic = Traffic(shape, partners)
    # A shifted call must not be in the future, or precede the agreements.
    history = traffic.history(800)[160:640]
    calls = [call for call in history if not call.called.startswith(tech_prefixes(partners))]
    live = [call for call in calls[120:360] if draw.random() < 0.8]
    sources = [(traffic.arrivals(live), dict(zip(live, live, strict=True)))]
    for window in (calls[:230], calls[250:]):
        flaws = Flaws(has_other_called=True) if has_other_called else Flaws.draw_recognisable(draw)
        reported = dict(zip(window, map(flaws.apply, window), strict=True))
        rows = draw.choice([[*reported.values()], draw.sample([*reported.values()], len(window))])
        sources.append((Layout.draw(draw).write(rows), reported))
    billed = {}
    with virtual_carrier(tmp_path, agent_config=f'region = "{REGION}"\n') as alpha:
        for partner in partners:
            add_partner(alpha.request, shape, partner)
        declare_formats(alpha, partners)
        for source, reported in draw.sample(sources, 3):
            billed = reported | billed
            if isinstance(source, str):
                import_calls(alpha, partners, source)
            else:
                alpha.post_cdrs(source)
            alpha.wait_until_idle()
        groups, items = (alpha.request("GET", path) for path in ("/v1/rejected-calls", "/v1/reconciliation"))
        assert ("dead_letters" in [item["kind"] for item in items["items"]]) == bool(groups["groups"])
        for group in groups["groups"]:
            assert group["may_be_duplicates"]
            discard(alpha, group)
        check_accounts(alpha, partners, Model(list(billed.values())))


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
        with pytest.raises(RefusedError, match="held as possible duplicates"):
            alpha.request("POST", *closing)
        assert discard_doubts(alpha) == sum(-call.talk_ms % 60_000 > 1_000 for call in calls)
        check_accounts(alpha, partners, Model(calls))
        alpha.request("POST", *closing)
