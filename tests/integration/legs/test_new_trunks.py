"""Which calls a new trunk has compared, who waits for that, and what they see meanwhile."""

import asyncio
import os
import re
from collections import Counter
from contextlib import suppress
from random import Random

import pytest

from ledgerd.carrier.backoffice.trunks.moves import comparison, completion, misrouted_calls, recorded_sides, trunk_check
from ledgerd.carrier.backoffice.trunks.moves.call_filter import CallFilter
from tests.integration.legs import test_late_trunk_changes
from tests.integration.legs.kit import ADDRESSES, DAY, amounts_of, deck, make_calls
from tests.integration.legs.test_late_trunk_changes import CALLS, OAK, misrouted, open_items, replace, tasks
from tests.integration.service.whole_way_kit import RefusedError

alpha = test_late_trunk_changes.alpha
FIELDS = {"incoming": "src_trunk", "outgoing": "dst_trunk"}
PARTNERS = ["beta", "gamma", "oak"]


@pytest.fixture
def read(monkeypatch):
    """The number of CDRs that the comparison has read, by partner."""

    def read_records(runner, partner, sides):
        counts[partner] += len(sides)
        return recorded_sides.read_records(runner, partner, sides)

    counts = Counter()
    monkeypatch.setattr(misrouted_calls, "read_records", read_records)
    return counts


def declare(alpha, name, partner, direction, **conditions):
    trunk = {"partner": partner, "direction": direction, "number_format": "international"}
    conditions = conditions or {"fields": {FIELDS[direction]: name}}
    alpha.request("PUT", f"/v1/declared-trunks/{name}", trunk | conditions)


def name_trunks(alpha):
    declare(alpha, "beta", "beta", "incoming")
    declare(alpha, "gamma", "gamma", "outgoing")


def test_a_named_trunk_compares_only_the_calls_that_had_no_other_name(alpha, read):
    name_trunks(alpha)
    sources = ["oak", "beta", "beta", "beta"]
    alpha.post_cdrs(
        call.cdr() | {"src_trunk": name, "dst_trunk": "gamma"} for call, name in zip(CALLS, sources, strict=True)
    )
    alpha.wait_until_idle()
    declare(alpha, "oak", "oak", "incoming")
    alpha.wait_until_idle()
    assert set(read.values()) <= {1}
    read.clear()
    replace(alpha, "oak", number_format="00")
    assert alpha.close_day("beta") == {"beta": amounts_of(CALLS[1:])["beta"]}
    assert alpha.close_day("oak", "gamma") == amounts_of(CALLS[:1], OAK) | {"gamma": amounts_of(CALLS)["gamma"]}
    assert read == {"oak": 1, "gamma": 1}


def test_imported_calls_without_call_ids_are_ruled_out_too(alpha, read):
    alpha.deliver(CALLS, "import")
    # Without an address, this trunk overlaps all others.
    declare(alpha, "spare", "gamma", "outgoing")
    declare(alpha, "oak", "oak", "incoming", address=["203.0.113.9"])
    assert tasks(alpha) == {}
    assert alpha.close_day() == amounts_of(CALLS)
    assert not read


def compare_only_on_request(alpha, monkeypatch):
    """Restart, so that each request compares one slot and nothing runs in the background."""
    monkeypatch.setattr(trunk_check, "CLOSING_WAIT_S", 0)
    monkeypatch.setattr(trunk_check, "SYNC_WAIT_S", 0)
    monkeypatch.setattr(completion, "keep_comparing", lambda _: asyncio.sleep(0))
    alpha.restart()
    alpha.wait_until_idle()


def test_the_comparison_shows_its_progress_everywhere_and_continues_after_a_restart(alpha, read, monkeypatch):
    def percent_in(text):
        assert "not reached" not in text
        assert "correction reroute" not in text
        (percent,) = re.findall(r"still being compared with the changed trunks \((\d+)% done\)", " ".join(text.split()))
        return int(percent)

    calls = make_calls(40)
    alpha.deliver(calls, "live")
    with monkeypatch.context() as slow:
        compare_only_on_request(alpha, slow)
        replace(alpha, partner="oak")
        shown = [percent_in(str(alpha.request("GET", "/v1/reconciliation")["items"]))]
        statement = alpha.request("GET", f"/chains/beta-own/v1/settlement/statements/beta/{DAY}")
        shown.append(percent_in(str(statement["obstacles"])))
        shown.append(percent_in(alpha.run("books", "close", DAY, "--preview")))
        shown.append(percent_in(alpha.run("doctor")))
        assert shown == sorted(set(shown))
        assert alpha.close_day("gamma") == {"gamma": amounts_of(calls)["gamma"]}
        assert 0 < read["beta"] < len(calls)

    for _ in range(2):
        alpha.restart()
        alpha.advance(10)
        assert read == {"beta": len(calls)}
        assert tasks(alpha) == misrouted(calls, "beta", "oak")


def change_rates(alpha, partner):
    rates = {"44": 11, "447": 23}
    alpha.request("POST", f"/v1/partners/{partner}/rates", {"prices": deck(rates), "first_day": str(DAY)})
    alpha.wait_until_idle()
    return {partner: rates}


def preview(alpha):
    return alpha.request("POST", "/v1/books/closing", {"last_day": str(DAY), "is_preview": True})


def test_a_deck_leaves_calls_without_differences_compared_even_if_they_were_erased_since(alpha, read):
    alpha.deliver(CALLS, "live")
    declare(alpha, "oak", "oak", "incoming", address=[ADDRESSES["beta"]], tech_prefix="99#")
    assert tasks(alpha) == {}
    assert read["beta"]
    read.clear()
    alpha.command("erase", CALLS[0].called, "--reason", "On request")
    rates = change_rates(alpha, "beta")
    assert tasks(alpha) == {}
    assert alpha.close_day("beta") == amounts_of(CALLS, rates)
    assert not read


def test_only_the_decks_of_their_two_partners_value_misrouted_calls_again(alpha, read):
    alpha.deliver(CALLS, "live")
    replace(alpha, partner="oak")
    expected = tasks(alpha)
    read.clear()
    change_rates(alpha, "gamma")
    assert tasks(alpha) == expected
    assert not read
    for partner in ("beta", "oak"):
        expected["misrouted", partner] = len(CALLS), amounts_of(CALLS, change_rates(alpha, partner))[partner]
        assert tasks(alpha) == expected


def test_the_preview_counts_moving_calls_once_and_is_clear_right_after_their_correction(alpha):
    alpha.deliver(CALLS[:3], "live")
    replace(alpha, partner="oak")
    alpha.deliver(CALLS[3:], "live")
    causes = [cause for cause in preview(alpha)["causes"] if cause["stops_closing"]]
    assert [(cause["periods"][0]["partner"], cause["calls"]) for cause in causes] == [("beta", 3), ("oak", 3)]
    alpha.correct("beta", "reroute")
    report = preview(alpha)
    assert report["problems"] == []
    assert [period["state"] for period in report["periods"] if period["partner"] == "oak"] == ["ready"]


def test_a_number_in_doubt_stays_a_decision_while_a_new_trunk_takes_effect(alpha):
    for name in ADDRESSES:
        replace(alpha, name, number_format="")
    alpha.post_cdrs([CALLS[0]._replace(called="02071838750").cdr()])
    alpha.wait_until_idle()
    alpha.command("trunks", "add", "oak", "incoming:src_trunk=OAK")
    for _ in range(5):
        assert set(tasks(alpha)) == {("number_format", partner) for partner in ADDRESSES}
        alpha.advance(0.3)


def list_findings(alpha):
    by_partner = [open_items(alpha, partner) for partner in PARTNERS]
    return [*by_partner, alpha.request("GET", "/v1/reconciliation")["items"]]


@pytest.mark.parametrize("seed", range(int(os.environ.get("LEDGERD_TRUNK_SEEDS", "1"))))
def test_generated_changes_have_the_findings_of_comparing_all_calls(alpha, monkeypatch, seed):
    dice = Random(seed)
    names = {"src_trunk": ["beta", "beta", "own", "oak", "oak2"], "dst_trunk": ["gamma", "gamma", "home", "elm"]}
    addresses = ["192.0.2.1", "192.0.2.2", "192.0.2.3"]
    name_trunks(alpha)
    declare(alpha, "own", "alpha", "incoming")
    declare(alpha, "home", "alpha", "outgoing")
    values = names | {"src_ip": addresses, "dst_ip": addresses}
    calls = make_calls(60)
    # Every day is then summarised by a query of its own.
    monkeypatch.setattr(recorded_sides, "_SUMMARY_RECORDS_MAX", 1)
    kinds = set()
    for step in range(6):
        spread = (call._replace(setup_s=call.setup_s + dice.choice([0, 86_400])) for call in calls[step::6])
        alpha.post_cdrs(call.cdr() | {field: dice.choice(values[field]) for field in values} for call in spread)
        alpha.wait_until_idle()
        direction, field = dice.choice(list(FIELDS.items()))
        named = {"fields": {field: dice.choice([*names[field], "o*", "unseen"])}}
        located = {"address": [dice.choice(addresses)]}
        name = dice.choice([f"new{step}", f"new{step}", "new0", "beta", "own"])
        # A trunk that would tie with another is refused.
        with suppress(RefusedError):
            conditions = dice.choice([named, located, named | located, named | located])
            declare(alpha, name, dice.choice(["alpha", *PARTNERS]), direction, **conditions)
        alpha.wait_until_idle()

        narrowed = list_findings(alpha)
        with monkeypatch.context() as model:
            model.setattr(CallFilter, "selects", lambda *_: True)
            model.setattr(trunk_check, "_widen", lambda *_: trunk_check._EVERYTHING)
            model.setattr(comparison, "_version_of", lambda *_, step=step: b"model %d" % step)
            assert narrowed == list_findings(alpha)
        kinds.update(item["kind"] for item in narrowed[-1])
    assert seed or {"misrouted", "unbilled_side"} & kinds
