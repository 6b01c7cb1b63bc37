"""Complete traffic in single legs asks nothing, even around midnight, and each lost leg is counted."""

import json
import random
import shutil
from contextlib import closing

import msgspec
import pytest

from ledger.util.time_units import DAY_MS, HOUR_MS
from ledgerd.carrier.mediation.routed_calls.held_calls import RoutedCall
from ledgerd.carrier.mediation.routed_calls.router_tables import create_tables
from ledgerd.carrier.mediation.routed_calls.table import ALWAYS, Destination, RoutingTable
from ledgerd.carrier.mediation.router.recovery.table_copies import TableCopies
from ledgerd.carrier.mediation.trunks.missing_sides.single_legs import SingleLegs
from ledgerd.cdr.platforms.parsed_calls import SourceCall
from ledgerd.cdr.trunks.assigned import trunks_of_call
from ledgerd.cdr.trunks.declarations import TrunkDeclaration
from ledgerd.records.vault.vault import Vault

ADDRESSES = {"beta": "192.0.2.1", "gamma": "192.0.2.2", "alpha": "10.0.0.1"}
TRUNKS = {name: {"partner": name, "address": [address]} for name, address in ADDRESSES.items()}
TABLE = RoutingTable(
    "alpha",
    {},
    destinations=dict.fromkeys(["beta", "gamma"], Destination("own", ALWAYS)),
    declared=msgspec.convert(TRUNKS, dict[str, TrunkDeclaration]),
    holds_one_sided=True,
)
NOON_MS = DAY_MS + 12 * HOUR_MS


def leg(origin, owner, end_ms=NOON_MS, seconds=60, called="", caller="", cdr=None):
    call = SourceCall(
        callee=called,
        caller=caller,
        call_id=origin,
        platform="radius",
        raw=json.dumps(cdr or {"h323-call-origin": origin}),
        source_address=ADDRESSES[owner],
        setup_ms=end_ms - 1000 * (seconds + 5),
        answer_ms=end_ms - 1000 * seconds,
        end_ms=end_ms,
    )
    route, routed = TABLE.route(call, trunks_of_call(call), end_ms, (), ()), RoutedCall([], end_ms, end_ms)
    routed.describe(call, {})
    routed.routes = route.routes
    for delivery in route.deliveries:
        routed.mark_sent(delivery)
    return routed


@pytest.mark.parametrize(
    ("legs", "expected"),
    [
        ([("answer", "beta"), ("originate", "gamma")], []),
        ([("answer", "beta", 2 * DAY_MS - 1), ("originate", "gamma", 2 * DAY_MS)], []),
        ([("answer", "alpha"), ("answer", "alpha"), ("originate", "gamma")], []),
        ([("answer", "beta"), ("answer", "beta"), ("originate", "gamma")], [("no_supplier", ["beta"], 1, 60)]),
        ([("originate", "gamma"), ("originate", "beta")], [("no_customer", ["beta", "gamma"], 2, 120)]),
        ([("answer", "beta", 2 * DAY_MS - 1)], [("no_supplier", ["beta"], 1, 60)]),
        ([("answer", "alpha"), ("originate", "alpha")], []),
        (
            [("answer", "alpha"), ("originate", "alpha"), ("answer", "beta", NOON_MS + 1)],
            [("no_supplier", ["alpha", "beta"], 1, 60)],
        ),
        ([("answer", "alpha")], [("no_supplier", ["alpha"], 1, 60)]),
    ],
    ids=[
        *("transit", "midnight", "an own leg is sent again", "one lost leg", "no incoming legs", "lost at midnight"),
        *("between subscribers", "lost beside own legs", "the other leg of an own one"),
    ],
)
def test_a_day_lacks_the_legs_that_its_partners_calls_need(tmp_path, legs, expected):
    with closing(Vault(tmp_path / "vault", bytes(32))) as vault:
        create_tables(vault)
        counts = SingleLegs(vault)
        for each in legs:
            with vault.transaction() as db:
                counts.save(db, [leg(*each)], TABLE)
        assert [lone[:4] for lone in counts.read(TABLE)] == expected


@pytest.mark.parametrize("seed", range(8))
def test_calls_around_several_midnights_lack_exactly_the_legs_that_were_lost(tmp_path, seed):
    dice, lost = random.Random(seed), seed % 3
    ends_ms = [dice.randint(1, 4) * DAY_MS + dice.choice([0, 0, HOUR_MS]) + offset for offset in range(-6, 6)]
    calls = [(dice.sample(sorted(ADDRESSES), 2), end_ms) for end_ms in ends_ms]
    legs = [leg("answer", owners[0], end_ms) for owners, end_ms in calls]
    legs += [leg("originate", owners[1], end_ms + dice.choice([-900, 900])) for owners, end_ms in calls[lost:]]
    with closing(Vault(tmp_path / "vault", bytes(32))) as vault:
        create_tables(vault)
        counts = SingleLegs(vault)
        with vault.transaction() as db:
            counts.save(db, legs, TABLE)
        assert [lone.problem for lone in counts.read(TABLE) for _ in range(lone.calls)] == ["no_supplier"] * lost


@pytest.mark.parametrize("seed", range(12))
def test_lost_legs_of_both_directions_are_all_found(tmp_path, seed):
    """Dense traffic, of which one source has another clock, or legs that differ in length."""
    dice, lost_in, lost_out = random.Random(seed), seed % 3, seed // 3 % 2 * 2
    late_ms, longer_s = [(0, 0), (40_000, 0), (HOUR_MS, 0), (0, 20)][seed % 4]
    whole = [(NOON_MS + 700 * number, dice.randint(1, 900)) for number in range(200)]
    broken = [
        (NOON_MS + 2 * HOUR_MS + 1_000_000 * number, 1_000 + 100 * number) for number in range(lost_in + lost_out)
    ]
    legs = [leg("answer", "beta", end_ms, seconds + longer_s) for end_ms, seconds in whole + broken[lost_in:]]
    legs += [leg("originate", "gamma", end_ms + late_ms, seconds) for end_ms, seconds in whole + broken[:lost_in]]
    with closing(Vault(tmp_path / "vault", bytes(32))) as vault:
        create_tables(vault)
        counts = SingleLegs(vault)
        with vault.transaction() as db:
            counts.save(db, dice.sample(legs, len(legs)), TABLE)
        lone = counts.read(TABLE) + counts.read_unpaired(TABLE, DAY_MS, 2 * DAY_MS)
    found = sorted(each.problem for each in lone for _ in range(each.calls))
    assert found == ["no_customer"] * lost_in + ["no_supplier"] * lost_out


def numbers(serial):
    return f"+4420794{serial:05}", f"+3319900{serial:05}"


def find_lone(tmp_path, legs):
    with closing(Vault(tmp_path / "vault", bytes(32))) as vault:
        create_tables(vault)
        counts = SingleLegs(vault)
        with vault.transaction() as db:
            counts.save(db, legs, TABLE)
        lone = counts.read(TABLE) + counts.read_unpaired(TABLE, DAY_MS, 2 * DAY_MS)
    return sorted(each.problem for each in lone for _ in range(each.calls))


def whole_calls(count, kind):
    """Return both legs of some calls. kind: how the outgoing one differs."""
    dice, legs = random.Random(count), []
    for serial in range(count):
        end_ms, seconds = NOON_MS - 4 * HOUR_MS + 900 * serial, dice.randint(30, 900)
        later_ms = {"slow clock": -9_000, "time zone": HOUR_MS, "increments": -seconds % 60 * 1000}.get(kind, 0)
        longer_s = {"announcement": -20, "increments": -seconds % 60}.get(kind, 0)
        rewritten = numbers(serial + 5_000 * (kind == "rewritten"))
        legs.append(leg("answer", "beta", end_ms, seconds, *numbers(serial)))
        legs.append(
            leg("originate", "gamma", end_ms + later_ms + dice.randint(-900, 900), seconds + longer_s, *rewritten)
        )
    return legs


KINDS = ["equal", "slow clock", "time zone", "announcement", "increments", "rewritten"]
TWO_LOST = {
    "ending within three minutes": (NOON_MS + 40_000, 300, *numbers(9_002)),
    "equally long": (NOON_MS + 2_345_678, 100, *numbers(9_002)),
    "a redial": (NOON_MS + 170_000, 100, *numbers(9_001)),
    "simultaneous": (NOON_MS, 100, *numbers(9_002)),
    "one caller begins two calls": (NOON_MS + 201_000, 300, numbers(9_002)[0], numbers(9_001)[1]),
    "two calls to one number end": (NOON_MS + 5_000, 300, numbers(9_001)[0], numbers(9_002)[1]),
}
BOTH = ["no_customer", "no_supplier"]


def two_lost(how):
    return [leg("answer", "beta", NOON_MS, 100, *numbers(9_001)), leg("originate", "gamma", *TWO_LOST[how])]


@pytest.mark.parametrize("count", [2, 300])
@pytest.mark.parametrize("kind", KINDS)
def test_two_lost_legs_are_found_among_calls_whose_legs_differ(tmp_path, kind, count):
    legs = whole_calls(count, kind)
    assert find_lone(tmp_path / "whole", legs) == []
    for how in sorted(TWO_LOST.keys() - {"a redial", "simultaneous"}):
        assert find_lone(tmp_path / how, legs + two_lost(how)) == BOTH


@pytest.mark.parametrize("kind", ["equal", "increments"])
def test_a_single_call_whose_legs_are_equal_or_rounded_asks_nothing(tmp_path, kind):
    assert find_lone(tmp_path, whole_calls(1, kind)) == []


@pytest.mark.parametrize("kind", ["slow clock", "time zone", "announcement", "rewritten"])
def test_a_difference_that_only_one_call_shows_is_reported(tmp_path, kind):
    """Two lost legs look the same, and nothing shows that the source writes the legs of a call like this."""
    assert find_lone(tmp_path / "one", whole_calls(1, kind) + whole_calls(20, "equal")) == BOTH
    assert find_lone(tmp_path / "several", whole_calls(3, kind) + whole_calls(20, "equal")) == []


@pytest.mark.parametrize(("count", "longer_s"), [(2, 0), (2, 20)])
def test_forwarded_calls_ask_nothing(tmp_path, count, longer_s):
    legs = []
    for serial in range(count):
        end_ms, (called, caller) = NOON_MS + serial * HOUR_MS, numbers(serial)
        legs.append(leg("answer", "beta", end_ms, 100 + longer_s, called, caller))
        legs.append(leg("originate", "gamma", end_ms, 100, numbers(9_000)[0], caller))
    assert find_lone(tmp_path, legs) == []


@pytest.mark.parametrize("how", ["a redial", "simultaneous"])
def test_lost_legs_with_the_same_numbers_or_times_are_found(tmp_path, how):
    assert find_lone(tmp_path, whole_calls(20, "announcement") + two_lost(how)) == BOTH


def named_legs(platform, end_ms, incoming, outgoing, times_and_numbers):
    """Return two legs, each with the name of its call. The second has other times or numbers."""
    cdrs = {
        "freeswitch": [
            {"variables": {"direction": "inbound", "uuid": f"a{incoming}", "bridge_uuid": f"b{incoming}"}},
            {"variables": {"direction": "outbound", "uuid": f"b{outgoing}", "bridge_uuid": f"a{outgoing}"}},
        ],
        "radius": [
            {"h323-call-origin": "answer", "h323-conf-id": f"c{incoming}"},
            {"h323-call-origin": "originate", "h323-conf-id": f"c{outgoing}"},
        ],
    }[platform]
    later_ms, *rest = times_and_numbers
    return [
        leg("answer", "beta", end_ms, 100, *numbers(1), cdr=cdrs[0]),
        leg("originate", "gamma", end_ms + later_ms, *rest, cdr=cdrs[1]),
    ]


LIKE_ONE_CALL = {
    "forwarded": (0, 100, numbers(2)[0], numbers(1)[1]),
    "another caller": (0, 100, numbers(1)[0], numbers(2)[1]),
    "announcement": (0, 80, *numbers(1)),
    "overlapping": (60_000, 100, *numbers(1)),
    "time zone": (HOUR_MS, 100, *numbers(1)),
}


@pytest.mark.parametrize("how", LIKE_ONE_CALL)
@pytest.mark.parametrize("platform", ["freeswitch", "radius"])
def test_lost_legs_that_look_like_one_call_are_told_apart_by_their_identifiers(tmp_path, platform, how):
    assert find_lone(tmp_path / "one", named_legs(platform, NOON_MS, 1, 1, LIKE_ONE_CALL[how])) == []
    assert find_lone(tmp_path / "two", named_legs(platform, NOON_MS, 1, 2, LIKE_ONE_CALL[how])) == BOTH


@pytest.mark.parametrize("how", LIKE_ONE_CALL)
def test_lost_legs_that_look_like_one_call_are_reported_if_they_have_no_identifiers(tmp_path, how):
    later_ms, *rest = LIKE_ONE_CALL[how]
    lost = [leg("answer", "beta", NOON_MS, 100, *numbers(1)), leg("originate", "gamma", NOON_MS + later_ms, *rest)]
    assert find_lone(tmp_path, whole_calls(20, "equal") + lost) == BOTH


def test_lost_legs_that_differ_only_in_their_identifiers_are_reported(tmp_path):
    equal = 0, 100, *numbers(1)
    legs = named_legs("radius", NOON_MS, 1, 2, equal)
    assert find_lone(tmp_path / "lost", legs) == BOTH
    assert find_lone(tmp_path / "two switches", legs + named_legs("radius", NOON_MS + 10**6, 3, 4, equal)) == []


def test_calls_that_pass_two_switches_ask_nothing(tmp_path):
    forwarded = LIKE_ONE_CALL["forwarded"]
    legs = named_legs("freeswitch", NOON_MS, 1, 2, forwarded) + named_legs(
        "freeswitch", NOON_MS + 10**6, 3, 4, forwarded
    )
    assert find_lone(tmp_path, legs) == []


@pytest.mark.parametrize("kind", ["slow clock", "announcement"])
def test_many_legs_are_compared_in_parts(tmp_path, monkeypatch, kind):
    monkeypatch.setattr("ledgerd.carrier.mediation.trunks.missing_sides.unpaired_legs.LEGS_MAX", 50)
    assert find_lone(tmp_path, whole_calls(200, kind) + two_lost("equally long")) == BOTH


def test_legs_that_are_too_many_to_compare_are_all_reported(tmp_path, monkeypatch):
    monkeypatch.setattr("ledgerd.carrier.mediation.trunks.missing_sides.unpaired_legs.LEGS_MAX", 50)
    assert find_lone(tmp_path, whole_calls(60, "time zone")) == sorted(60 * BOTH)


def test_unpaired_legs_outlast_the_routers_vault(tmp_path):
    for name, legs in (("lost", two_lost("equally long")), ("new", [])):
        with closing(Vault(tmp_path / name, bytes(32))) as vault:
            create_tables(vault)
            counts, copies = SingleLegs(vault), TableCopies(vault, tmp_path / "copies")
            with vault.transaction() as db:
                counts.save(db, legs, TABLE)
            copies.save()
            assert sorted(each.problem for each in counts.read_unpaired(TABLE, DAY_MS, 2 * DAY_MS)) == BOTH


def test_any_number_of_unpaired_legs_is_put_back_into_an_older_or_new_vault(tmp_path, monkeypatch):
    for limit in ("PART_ROWS", "ROWS_MAX"):
        monkeypatch.setattr(f"ledgerd.carrier.mediation.router.recovery.table_copies.{limit}", 16)

    def add(name, legs):
        with closing(Vault(tmp_path / name, bytes(32))) as vault:
            create_tables(vault)
            counts, copies = SingleLegs(vault), TableCopies(vault, tmp_path / "copies")
            with vault.transaction() as db:
                counts.save(db, legs, TABLE)
            copies.save()
            return sorted(each.problem for each in counts.read_unpaired(TABLE, DAY_MS, 2 * DAY_MS))

    completed_later = whole_calls(20, "equal")
    add("lost", completed_later[::2])
    shutil.copytree(tmp_path / "lost", tmp_path / "older")
    assert add("lost", whole_calls(50, "slow clock") + two_lost("equally long") + completed_later[1::2]) == BOTH
    assert add("older", []) == add("new", []) == BOTH
