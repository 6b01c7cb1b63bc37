"""From the reference carrier's CDRs to the Traffic routes, compared with figures calculated from the true calls."""

import base64
import re
from collections import defaultdict
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from math import ceil
from pathlib import Path
from types import SimpleNamespace
from urllib.parse import urlencode

import pytest
from harness.reference_carrier.installation import add_partner, declare_trunks, first_terms
from harness.reference_carrier.model import price_of
from harness.reference_carrier.partners import REGION, Shape, make_partners
from harness.reference_carrier.traffic import CARRIER_ADDRESS, Traffic

from ledgerd.carrier.assurance.traffic import summing
from ledgerd.carrier.assurance.traffic.service import traffic_upkeep
from tests.integration.service.whole_way_kit import RefusedError, TwoServices, speed_up, until_equal
from tests.kits.waiting import WAIT_S

TODAY = datetime.now(UTC).date()
SHAPE = Shape(today=TODAY, partners=5, with_ledgerd=1, days=5, prefixes=400, us_rows=60)
ENERGY = '[energy]\ndevice_class = "none"\ngrid_zone = "GB"\nserver_mw = 1000\npue_milli = 1000\n'
PER_EURO = {"EUR": 1, "USD": Decimal("1.25"), "GBP": Decimal("0.8"), "JPY": 160}
pytestmark = pytest.mark.xdist_group("traffic")


def day_of(call):
    return datetime.fromtimestamp(call.setup_ms / 1000, UTC).date()


def per_euro(currency, day):
    return 1 if currency == "EUR" else PER_EURO[currency] * (1 + Decimal((TODAY - day).days) / 100)


def in_euros(call, tariff):
    return price_of(call, tariff) / per_euro(tariff.partner.currency, day_of(call))


def with_delay(cdr):
    """As Kamailio writes them, failed attempts begin a moment after their call, or in the same millisecond."""
    is_later = "failed_attempt" in cdr and cdr["call_id"] < "8"
    later = {"setup_time": f"{float(cdr['setup_time']) + 0.003:.3f}"} if is_later else {}
    return cdr | later | {"pdd_ms": str(int(cdr["call_id"][:3], 16))}


def read(alpha, path="", **query):
    return alpha.request("GET", f"/v1/traffic{path}?{urlencode({'first_day': SHAPE.first_day} | query)}")


@pytest.fixture(scope="module")
def carrier(tmp_path_factory):
    *without_ledgerd, joined = partners = make_partners(SHAPE)
    traffic = Traffic(SHAPE, partners)
    calls = traffic.history(900)
    with pytest.MonkeyPatch.context() as patch:
        speed_up(patch)
        patch.setattr(traffic_upkeep, "UPDATE_INTERVAL_S", 0.5)
        patch.setattr(traffic_upkeep, "WAIT_S", WAIT_S)
        patch.setattr(summing, "QUIET_S", 0.5)
        two = TwoServices(tmp_path_factory.mktemp("traffic"), patch, partner=joined.name)
        (alpha := two.alpha).carrier.agent_config.write_text(f'region = "{REGION}"\n{ENERGY}')
        with two:
            for partner in without_ledgerd:
                add_partner(alpha.request, SHAPE, partner)
            # One side of these calls is recorded long before the other.
            alpha.post_cdrs(map(with_delay, traffic.arrivals(calls[:300])))
            two.agree_on(first_terms(SHAPE, joined))
            declare_trunks(alpha.request, joined)
            two.beta.set_trunks([{"field": "address", "value": CARRIER_ADDRESS}])
            alpha.post_cdrs(map(with_delay, traffic.arrivals(calls[300:])))
            two.beta.post_cdrs(filter(None, (call.partners_cdr(joined) for call in calls[::2])))
            check_counts(alpha, calls)
            unconverted = read(alpha, currency="EUR")
            days, codes = [TODAY - timedelta(back) for back in range(20)], list(PER_EURO)[1:]
            rows = [["Date", *codes], *([day, *(per_euro(code, day) for code in codes)] for day in days)]
            data = base64.b64encode("".join(",".join(map(str, row)) + ",\n" for row in rows).encode()).decode()
            alpha.request("POST", "/v1/exchange-rates/import", {"name": "eurofxref-hist.csv", "data": data})
            until_equal(lambda: read(alpha, currency="EUR")["left_out"], [])
            yield SimpleNamespace(alpha=alpha, calls=calls, unconverted=unconverted)


def group_attempts(calls, by, **filters):
    """Return the attempts of each group; a failed attempt is an unanswered call over the trunk that refused it."""
    attempts, groups = list(calls), defaultdict(list)
    if any(name.startswith("supplier") for name in (*by, *filters)):
        attempts += [
            call._replace(supplier=call.refused_by, talk_ms=0, sip_code=503) for call in calls if call.refused_by
        ]
    for call in attempts:
        values = {"day": str(day_of(call)), "product": call.customer.trunk.product}
        for role, tariff in (("customer", call.customer), ("supplier", call.supplier)):
            values |= {role: tariff.partner.name, f"{role}_trunk": tariff.trunk.name}
        if all(
            call.called.startswith(value) if name == "prefix" else values[name] == value
            for name, value in filters.items()
        ):
            groups[tuple(values[name] for name in by)].append(call)
    return groups


def check_counts(alpha, calls):
    def shown():
        return {tuple(each["key"].values()): each["attempts"] for each in read(alpha, by="customer,supplier")["groups"]}

    until_equal(shown, {key: len(own) for key, own in group_attempts(calls, ("customer", "supplier")).items()})


def check_figures(shown, attempts):
    answered = [call for call in attempts if call.talk_ms]
    assert (shown["attempts"], shown["answered"], shown["calls_without_margin"]) == (len(attempts), len(answered), 0)
    assert shown["seconds"] == sum(ceil(call.talk_ms / 1000) for call in answered)
    assert shown["ner_percent"] == round(
        100 * sum(call.sip_code not in {404, 503} for call in attempts) / len(attempts), 1
    )
    delays_ms = [
        delay_ms
        for call in attempts
        for delay_ms in [int(call.call_id[:3], 16)]
        if call.talk_ms or (call.sip_code not in {404, 503} and call.ring_ms >= delay_ms + 100)
    ]
    assert shown["post_dial_ms"] == (round(sum(delays_ms) / len(delays_ms), 1) if delays_ms else None)
    revenue, cost = (sum(in_euros(call, getattr(call, role)) for call in answered) for role in ("customer", "supplier"))
    for name, amount in (("revenue", revenue), ("cost", cost), ("margin", revenue - cost)):
        assert abs(Decimal(shown[name] or 0) - amount) <= Decimal("0.0051"), name
    scores = [4.3 - call.loss_percent / 10 for call in answered]
    assert [each["mean"] for each in shown["mos"]] == pytest.approx(
        [sum(scores) / len(scores)] if scores else [], abs=1e-3
    )


@pytest.mark.parametrize(
    "by", ["customer", "supplier", "customer_trunk,product", "supplier_trunk,day", "customer,supplier", "day"]
)
def test_every_group_equals_the_model(carrier, by):
    first = carrier.calls[0]
    for filters in (
        {},
        {"customer": first.customer.partner.name},
        {"supplier": first.supplier.partner.name, "prefix": first.called[:1]},
    ):
        report = read(carrier.alpha, by=by, currency="EUR", **filters)
        groups = group_attempts(carrier.calls, by.split(","), **filters)
        assert (report["group_count"], report["left_out"]) == (len(groups), [])
        for shown in report["groups"]:
            check_figures(shown, groups[tuple(shown["key"].values())])
        check_figures(report["total"], [call for own in groups.values() for call in own])


def test_a_total_names_the_amounts_that_it_cannot_convert(carrier):
    cost = sum(
        price_of(call, call.supplier)
        for call in carrier.calls
        if call.talk_ms and call.supplier.partner.currency == "USD"
    )
    text = f"The cost excludes {cost.quantize(Decimal('0.01'), 'ROUND_HALF_UP')} USD"
    assert any(each["text"].startswith(text) for each in carrier.unconverted["left_out"])
    assert carrier.unconverted["total"]["lacks_exchange_rate"]


def test_a_number_is_found_with_all_its_attempts_and_their_records(carrier):
    for call in [call for call in carrier.calls if call.refused_by and call.talk_ms][:8]:
        day = str(day_of(call))
        search = {"number": f"+{call.called}", "first_day": day, "last_day": day}
        attempts = carrier.alpha.request("POST", "/v1/traffic/search", search)["calls"]
        failed, whole = (each for each in attempts if each["call_id"] == call.call_id)
        assert (failed["supplier"]["partner"], failed["sip_code"]) == (call.refused_by.partner.name, 503)
        assert failed["destination"] == whole["destination"] != ""
        co2_ug = set()
        for role in ("customer", "supplier"):
            assert Decimal(whole[role]["price"]) == price_of(call, getattr(call, role))
            record = carrier.alpha.request("GET", "/chains/{chain}/v1/records/{record}".format(**whole[role]))["record"]
            assert record["setup_ms"] == call.setup_ms
            co2_ug.add((record["energy"] or {}).get("co2_ug", 0))
        assert round(whole["co2e_g"] * 1e6) == max(co2_ug) > 0


def test_the_pages_of_calls_add_up_to_the_total(carrier):
    pages = [read(carrier.alpha, "/calls", answered="true", offset=offset) for offset in range(0, 400, 100)]
    listed, report = [call for page in pages for call in page["calls"]], read(carrier.alpha)
    assert [call["start_ms"] for call in listed] == [call.setup_ms for call in reversed(carrier.calls) if call.talk_ms]
    (method,) = report["energy"]
    assert report["total"]["co2e_g"] == method["co2e_g"] == pytest.approx(sum(call["co2e_g"] for call in listed))


@pytest.mark.parametrize(
    "query",
    [
        {"by": "customer;--"},
        {"sort": "1"},
        {"currency": "euro"},
        {"prefix": "'"},
        {"last_day": "2001-01-01"},
        {"trunk": "a"},
    ],
)
def test_an_invalid_request_is_refused(carrier, query):
    with pytest.raises(RefusedError, match=r"^400"):
        read(carrier.alpha, **query)


def test_losses_say_when_their_sums_lag(carrier, monkeypatch):
    until_equal(lambda: read(carrier.alpha, "/losses")["left_out"], [])
    monkeypatch.setattr(traffic_upkeep, "WAIT_S", 0)
    assert [each["kind"] for each in read(carrier.alpha, "/losses")["left_out"]] == ["updating"]


def test_a_damaged_database_is_rebuilt(carrier):
    carrier.alpha.stop()
    carrier.alpha.carrier.traffic.write_bytes(b"damaged" * 5_000)
    carrier.alpha.start()
    check_counts(carrier.alpha, carrier.calls)
    until_equal(lambda: read(carrier.alpha)["left_out"], [])


def test_the_manuals_commands(carrier, tmp_path, monkeypatch):
    manual = (Path(__file__).parents[3] / "docs/settle/traffic.md").read_text()
    monkeypatch.chdir(tmp_path)
    lines = manual.replace("2027-01", f"{SHAPE.first_day}..today").splitlines()
    table, _ = (carrier.alpha.command(*line.split()[1:]) for line in lines if line.startswith("ledgerctl "))
    attempts = sum(map(len, group_attempts(carrier.calls, ["supplier"], prefix="447").values()))
    assert re.search(rf"total +{attempts} ", table)
    assert (tmp_path / "january.xlsx").read_bytes().startswith(b"PK")


def test_a_number_is_found_as_the_switch_wrote_it(carrier):
    by_trunks = {(call.customer.trunk, call.supplier.trunk): call for call in carrier.calls if call.talk_ms}
    for call in list(by_trunks.values())[:6]:
        cdr, day = call.cdrs()[-1], str(day_of(call))
        for written in {call.called, *(cdr[field].removeprefix("sip:").partition("@")[0] for field in ("to", "ruri"))}:
            search = {"number": written, "first_day": day, "last_day": day}
            attempts = carrier.alpha.request("POST", "/v1/traffic/search", search)["calls"]
            assert call.call_id in {each["call_id"] for each in attempts}, written
