"""From CDRs to the Traffic routes: each partner gets the quality, delay and NER of its own side."""

from contextlib import closing
from random import Random

import duckdb
import pytest

from ledgerd.carrier.billing.legs.call_database import FILE_NAME
from ledgerd.carrier.billing.legs.database_schema import VIEWS
from ledgerd.carrier.billing.legs.leg_facts import FACT_TYPES
from ledgerd.carrier.billing.legs.leg_table import VIEWS as LEG_VIEWS
from tests.integration.carrier.backoffice.trunks.transit_kit import DAY, NOON, OWN, PARTNERS, cdr, transit_carrier
from tests.integration.service.whole_way_kit import RefusedError
from tests.ledgerd.cdr.platforms.quality.relayed_calls import relayed_cdr

ADDRESSES = {name: f"10.0.1.{number}" for number, name in enumerate((*PARTNERS, OWN), 1)}


@pytest.fixture
def alpha(tmp_path):
    with transit_carrier(tmp_path) as carrier:
        for name, address in ADDRESSES.items():
            carrier.request("PUT", f"/v1/declared-trunks/{name}", {"partner": name, "address": [address]})
        carrier.advance(3)
        yield carrier


def between(customer, supplier):
    return {"src_ip": ADDRESSES.get(customer, ""), "dst_ip": ADDRESSES[supplier]}


def failed(number, after_s, code, **fields):
    """Return an attempt that ended some seconds after its setup."""
    start = cdr(number, 0)["setup_time"]
    times = {"start_time": start, "end_time": start, "final_time": f"{float(start) + after_s:.3f}"}
    return cdr(number, 0, **times, sip_code=str(code), **fields)


def figures(alpha, by, read, query=""):
    groups = alpha.request("GET", f"/v1/traffic?first_day={DAY}&by={by}{query}")["groups"]
    return {",".join(group["key"].values()): read(group) for group in groups}


def quality(group):
    return (*((each["mean"], each["bad_percent"]) for each in group["mos"]), group["whole_call_percent"])


def legs_of(alpha, partner):
    records = alpha.request("GET", f"/chains/{partner}-own/v1/records?limit=100")["records"]
    return sorted(record["leg"] for record in records)


def test_each_partner_has_the_quality_of_its_own_side_also_after_a_rebuild_and_an_upgrade(alpha):
    noon_s = NOON.timestamp()
    alpha.post_cdrs([
        relayed_cdr(noon_s, from_customer=10, to_customer=10) | between("beta", "gamma"),
        relayed_cdr(noon_s + 100, to_supplier=15) | between("omega", "delta"),
        relayed_cdr(noon_s + 200, to_supplier=15, sent=(900, 900)) | between("omega", "delta"),
    ])  # fmt: skip

    def check():
        alpha.wait_until_idle()
        assert figures(alpha, "supplier", quality) == {"gamma": ((4.3, 0), 0), "delta": ((2.8, 100), 50)}
        assert figures(alpha, "customer", quality) == {"beta": ((3.4, 100), 0), "omega": ((3.55, 50), 50)}
        assert figures(alpha, "day", quality) == {DAY: ((3.0, 100), 100)}
        assert figures(alpha, "day", quality, "&supplier=gamma") == {DAY: ((4.3, 0), 0)}
        assert figures(alpha, "customer,supplier", quality)["beta,gamma"] == ((3.4, 100), 100)
        overview = alpha.request("GET", f"/chains/gamma-own/v1/settlement?period={DAY}")
        assert (overview["quality"][0]["mos_milli"], overview["quality"][0]["whole_call"]) == (4_300, 0)

    check()
    alpha.rebuild()
    check()

    alpha.stop()
    earlier = ", ".join(f"{name} {kind}" for name, kind in list(FACT_TYPES.items())[:14])
    with closing(duckdb.connect(alpha.carrier.own_chain.settlement / FILE_NAME)) as db:
        for table in ("leg", "record"):
            db.execute(f"ALTER TABLE {table} ALTER facts TYPE STRUCT({earlier})")
        db.execute(f"{LEG_VIEWS} {VIEWS} UPDATE about SET format = 7")
    alpha.carrier.traffic.unlink()
    alpha.start()
    alpha.post_cdrs([relayed_cdr(noon_s + 300, from_customer=10) | between("beta", "gamma")])
    alpha.wait_until_idle()
    assert figures(alpha, "supplier", quality)["gamma"] == ((3.85, 50), 50)


def test_each_share_of_bad_calls_leads_to_those_calls_with_their_loss(alpha, monkeypatch):
    """In every view, the list has as many calls as the figure, the worst first, whatever the size of a page."""
    draw = Random(4)
    paths = ("from_customer", "to_customer", "from_supplier", "to_supplier")
    losses = [draw.choice([0, 0, 2, 10, 15, 25]) for _ in range(30)]
    alpha.post_cdrs([
        relayed_cdr(NOON.timestamp() + 100 * number, **{draw.choice(paths): loss})
        | between(draw.choice(["beta", "omega"]), draw.choice(["gamma", "delta"]))
        for number, loss in enumerate(losses)
    ] + [failed(1, 9, 486, **between("beta", "gamma"))])  # fmt: skip
    alpha.wait_until_idle()
    for module in ("call_list", "service.routes"):
        monkeypatch.setattr(f"ledgerd.carrier.assurance.traffic.{module}.PAGE_CALLS", 3)

    def listed(query):
        calls = []
        while True:
            page = alpha.request("GET", f"/v1/traffic/calls?first_day={DAY}&offset={len(calls)}&{query}")
            calls += page["calls"]
            if not page["has_more"]:
                return calls

    worst_first = listed("order=worst")
    assert [call["quality"]["mean"]["loss_ppm"] for call in worst_first] == sorted(10_000 * n for n in losses)[::-1]
    newest_bad = [call["start_ms"] for call in listed("mos_below=3.6")]
    assert newest_bad == sorted((call["start_ms"] for call in worst_first if call["mos"] < 3.6), reverse=True)
    assert listed("mos_scale=g107,cq,narrowband") == []
    for side in ("customer", "supplier"):
        for partner, (scale,) in figures(alpha, side, lambda group: group["mos"]).items():
            calls = listed(f"{side}={partner}&mos_side={side}&mos_scale={scale['scale']}&mos_below=3.6&order=worst")
            scores = [call[side]["mos"] or call["mos"] for call in calls]
            assert (len(calls), scores) == (scale["bad_calls"], sorted(scores))
            assert scale["bad_percent"] == pytest.approx(100 * len(calls) / scale["calls"], abs=0.05)
            assert listed(f"mos_partner={partner}&mos_below=3.6&order=worst") == calls
    for query in ("mos_partner=%27", "mos_below=9", "mos_below=nan", "mos_side=both", "order=best", "mos_scale=%27"):
        with pytest.raises(RefusedError, match=r"^400"):
            listed(query)


def test_delay_leaves_out_refusals_and_includes_a_customers_failover_and_ner_follows_the_cause(alpha):
    causes = [(486, 17, 100), (503, 34, 0), (408, 18, 100), (403, 21, 100), (480, 34, 0), (603, 34, 0), (487, 31, 100)]
    alpha.post_cdrs([
        cdr(0, 60, pdd_ms="1500", **between("beta", "gamma")),
        failed(1, 9, 487, pdd_ms="1500", **between("beta", "gamma")),
        failed(2, 0.021, 486, pdd_ms="20", **between("beta", "gamma")),
        failed(3, 0.3, 503, pdd_ms="300", failed_attempt="1", **between("", "gamma")),
        cdr(3, 60, pdd_ms="1200", caller_pdd_ms="1500", **between("beta", "delta")),
        *(
            failed(60 * (number + 1), 30, code, reason=f"Q.850;cause={cause}", **between(OWN, "omega"))
            for number, (code, cause, _) in enumerate(causes)
        ),
    ])  # fmt: skip
    alpha.wait_until_idle()
    delays = {by: figures(alpha, by, lambda group: group["post_dial_ms"]) for by in ("customer", "supplier")}
    assert delays == {"customer": {"beta": 1500, "": None}, "supplier": {"gamma": 1500, "delta": 1200, "omega": None}}
    by_hour = figures(alpha, "hour", lambda group: group["ner_percent"], "&supplier=omega")
    assert [ner for _, ner in sorted(by_hour.items())] == [ner for _, _, ner in causes]


def test_trunks_decide_the_leg_and_a_call_keeps_the_one_it_was_recorded_with(alpha, monkeypatch):
    def calls(first):
        ends = ("beta", "gamma"), ("delta", OWN), (OWN, "omega")
        return [cdr(first + number, 60, **between(*pair)) for number, pair in enumerate(ends)]

    with monkeypatch.context() as earlier_release:
        earlier_release.setattr("ledgerd.carrier.mediation.routed_calls.table.leg_by_trunks", lambda *_, **__: None)
        alpha.post_cdrs(calls(0))
        once = alpha.cents()
    alpha.restart()
    alpha.post_cdrs([*calls(0), *calls(10)])
    alpha.wait_until_idle()
    for partner, call in zip(("beta", "delta") * 3, [*calls(0)[:2], *calls(10)[:2], *calls(20)[:2]], strict=True):
        (result,) = alpha.request("POST", f"/chains/{partner}-own/v1/ingest/kamailio", [call])["results"]
        assert result["tx_id"], result
    alpha.post_cdrs(calls(20))
    assert alpha.cents() == {partner: 3 * cents for partner, cents in once.items()}
    assert {partner: legs_of(alpha, partner) for partner in PARTNERS} == {
        "beta": ["originating", "transit", "transit"],
        "gamma": ["originating", "transit", "transit"],
        "delta": ["originating", "terminating", "terminating"],
        "omega": ["originating"] * 3,
    }
