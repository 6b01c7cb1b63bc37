"""Both carriers independently find their differences as a day's records become final."""

from collections.abc import Callable, Sequence
from dataclasses import replace
from decimal import Decimal
from pathlib import Path
from typing import Any

import duckdb
import msgspec
import pytest
from structlog.testing import capture_logs

from ledger.cdr import Leg
from ledger.errors import ConfigError, StoreError
from ledger.partner_references import NO_CALLER_NUMBER, UNKNOWN_ORIGIN
from ledgerd.carrier.billing.formats.price_lists import ConditionalPriceRow, PriceConditions, PriceRow
from ledgerd.carrier.billing.legs.call_database import CallDatabase
from ledgerd.carrier.billing.legs.called_numbers import UNKNOWN_NUMBER, HashedCalledNumber
from ledgerd.carrier.billing.legs.partner_records import RecordToMatch
from ledgerd.carrier.billing.legs.rereading import start_rereading
from ledgerd.carrier.billing.terms.partner_terms import PartnerTerms, ReportedPrice, TermsChange
from ledgerd.carrier.settlement.calls.live_matching import LiveMatcher
from ledgerd.cdr.platforms.parsed_calls import SourceCall
from ledgerd.rating.decks.price_conditions import HOURS
from ledgerd.records.sensitive_calls import round_times
from tests.ledgerd.carrier.settlement.live_days import WAIT_MS, Carrier, follow, token
from tests.ledgerd.rating.days import DAY_MS, MIDNIGHT_MS, Call, amount_of, make_day

ANSWERED_MS = MIDNIGHT_MS + 36_000_000


@pytest.mark.parametrize(
    ("seed", "ahead", "common_ids"),
    [(31, lambda _: 41_200, 0.6), (32, lambda _: -88_000, 0.0), (33, lambda at: (at % DAY_MS) // 8_000, 0.2)],
    ids=["usual", "no Call-IDs", "a clock that drifts"],
)
@pytest.mark.slow
def test_outcomes_and_amounts_match_the_simulated_day(
    seed: int, ahead: Callable[[int], int], common_ids: float
) -> None:
    day = make_day(seed, ahead, calls=700, common_ids=common_ids)
    ours, theirs = follow(day, steps=5)
    twice = day.duplicates_ours + day.duplicates_theirs
    expected = {"matched": day.matched, "differs": day.differs, "duplicate": twice}
    counts = dict(ours.tables.fetch_rows("SELECT outcome, count(*) FROM book.call GROUP BY outcome"))
    assert {**expected, "only-ours": day.only_ours, "only-theirs": day.only_theirs} == counts
    counts = dict(theirs.tables.fetch_rows("SELECT outcome, count(*) FROM book.call GROUP BY outcome"))
    assert {**expected, "only-ours": day.only_theirs, "only-theirs": day.only_ours} == counts
    for carrier, calls in ((ours, day.ours), (theirs, day.theirs)):
        query = "SELECT sum(price_ours) FROM book.call"
        ((amount,),) = carrier.tables.db.execute(query).fetchall()
        assert amount_of(list(dict.fromkeys(calls))) == str(round(amount + Decimal("0.000001"), 2))


def call(after_s: int, talk_s: int | None, called: str = "442079400001", call_id: str = "one") -> Call:
    setup_ms = ANSWERED_MS + after_s * 1000
    answer_ms = None if talk_s is None else setup_ms + 4_000
    return Call(setup_ms, answer_ms, setup_ms + 4_000 + (talk_s or 0) * 1000, called, call_id)


def found(carrier: Carrier, ours: list[Call], theirs: list[Call], after_ms: int) -> list[tuple[object, ...]]:
    """Have records become final; return outcome, why and worth of the differences that are new."""
    records = [
        carrier.seen(place, one, is_ours=is_ours, leg=Leg.ORIGINATING)
        for is_ours, calls in ((True, ours), (False, theirs))
        for place, one in enumerate(calls)
    ]
    new = carrier.matching.add_records(records, after_ms, ANSWERED_MS + after_ms)
    return [(one["outcome"], one["why"], str(one["worth"])) for one in new]


@pytest.mark.slow
def test_each_difference_is_reported_once_by_name() -> None:
    carrier = Carrier("alfa", "bravo", [], Leg.ORIGINATING)
    assert found(carrier, [call(0, 60)], [], 70_000) == []
    assert found(carrier, [], [call(1, 90)], 71_000) == [("differs", "talk", "0.0021")]
    assert found(carrier, [call(100, 60, call_id="two")], [call(100, None, call_id="two")], 170_000) == [
        ("differs", "answered", "-0.0042")
    ]
    other = call(200, 60, "442079400002", "three")
    assert found(carrier, [call(200, 60, call_id="three")], [other], 270_000) == [
        ("differs", "called number", "0.0000")
    ]
    assert found(carrier, [call(300, 60, call_id="four")], [], 370_000) == []
    assert carrier.tables.partner_record_due_ms() == ANSWERED_MS + 370_000 + WAIT_MS
    assert found(carrier, [], [], 370_000 + WAIT_MS - 1) == []
    assert found(carrier, [], [], 370_000 + WAIT_MS) == [("only-ours", None, "-0.0042")]
    assert found(carrier, [], [], 371_000 + WAIT_MS) == []
    # The other carrier's node was away.
    assert found(carrier, [], [call(300, 61, call_id="four")], 900_000) == []
    outcomes = dict(carrier.tables.fetch_rows("SELECT outcome, count(*) FROM book.call GROUP BY outcome"))
    assert outcomes == {"differs": 3, "matched": 1}


def test_a_time_out_is_named_as_the_reason_why_one_record_is_longer() -> None:
    carrier = Carrier("alfa", "bravo", [], Leg.ORIGINATING)
    for height, (talk_s, whys) in enumerate({14_400: [("differs", "time-out")], 61: []}.items(), 1):
        one, other = (call(height * 20_000, seconds, call_id=str(height)) for seconds in (60, talk_s))
        records = [
            carrier.seen(height, one, is_ours=True, leg=Leg.ORIGINATING),
            carrier.seen(height, other, is_ours=False, leg=Leg.ORIGINATING)._replace(is_timed_out=True),
        ]
        new = carrier.matching.add_records(records, height, ANSWERED_MS + height * 40_000_000)
        assert [(each["outcome"], each["why"]) for each in new] == whys


@pytest.mark.slow
def test_caller_origin_that_changes_the_price_is_reported_as_a_difference() -> None:
    """Callers from France and Germany cost 0.02 a minute, all others 0.25."""
    carrier = Carrier("alfa", "bravo", [], Leg.ORIGINATING)
    deck = [
        ConditionalPriceRow("44", 0, None, rate, 0, 60, 60, "UK", rate, 0, condition)
        for condition, rate in (("inside", 2_000_000), ("outside", 25_000_000))
    ]
    conditions = PriceConditions(["33", "49"], "UTC", [])
    carrier.matching.set_terms([replace(carrier.terms, theirs=deck, conditions_theirs=conditions)])

    def differences(height: int, ours: int, theirs: int, talk_s: int = 60) -> list[tuple[str, str | None, str, str]]:
        """Have both records of a call become final, whose caller is where each side says."""
        one, other = (call(height * 100, seconds, call_id=str(height)) for seconds in (60, talk_s))
        records = [
            carrier.seen(height, each, is_ours=is_ours, leg=Leg.ORIGINATING)._replace(origin=origin)
            for each, is_ours, origin in ((one, True, ours), (other, False, theirs))
        ]
        new = carrier.matching.add_records(records, height, ANSWERED_MS + height * 100_000 + 70_000)
        return [(each["outcome"], each["why"], str(each["price_ours"]), str(each["price_theirs"])) for each in new]

    assert differences(1, 3312, 3312) == []
    # From another country of the region, at the same price.
    assert differences(2, 3312, 4930) == []
    assert differences(3, 3312, 1212) == [("differs", "origin", "0.0200", "0.2500")]
    assert differences(4, 3312, NO_CALLER_NUMBER) == [("differs", "origin", "0.0200", "0.2500")]
    assert differences(5, 1212, 3312, talk_s=90) == [("differs", "talk", "0.2500", "0.0400")]
    # One side does not record callers, as of sensitive calls.
    assert differences(6, 1212, UNKNOWN_ORIGIN) == []
    assert differences(7, UNKNOWN_ORIGIN, UNKNOWN_ORIGIN) == []


def test_time_of_day_prices_apply_with_a_minimum_charge() -> None:
    """Answered at 10:00:04 UTC on Thursday 10 December 2026, which is 11:00 in Vienna; the first minute costs more."""
    carrier = Carrier("alfa", "bravo", [], Leg.ORIGINATING)
    deck = [
        ConditionalPriceRow("44", 0, None, rate, 0, 60, 30, "UK", 2 * rate, least, condition)
        for condition, rate, least in (("day", 10_000_000, 0), ("evening", 1_000_000, 5_000_000), ("weekend", 0, 0))
    ]

    def price(zone: str, holidays: list[int], talk_s: int, height: int) -> str:
        conditions = PriceConditions([], zone, holidays)
        carrier.matching.set_terms([replace(carrier.terms, theirs=deck, conditions_theirs=conditions)])
        found(carrier, [call(height, talk_s, call_id=str(height))], [], height * 1000)
        query = "SELECT price FROM book.record ORDER BY id DESC LIMIT 1"
        return str(carrier.tables.db.execute(query).fetchall()[0][0])

    # 60 s at 0.20 and 30 s at 0.10.
    assert price("Europe/Vienna", [], 61, 1) == "0.2500"
    assert price("Pacific/Auckland", [], 60, 2) == "0.0500"
    assert price("Europe/Vienna", [20_797], 60, 3) == "0.0000"


@pytest.mark.slow
def test_us_calls_are_priced_as_interstate_intrastate_or_indeterminate() -> None:
    """From Manhattan to Buffalo within a state, and to Dallas between two."""
    carrier = Carrier("alfa", "bravo", [], Leg.ORIGINATING)
    deck = [
        ConditionalPriceRow("1", 0, None, rate, 0, 60, 60, "USA", rate, 0, condition)
        for condition, rate in (("interstate", 1_000_000), ("intrastate", 2_000_000), ("indeterminate", 3_000_000))
    ]
    carrier.matching.set_terms([replace(carrier.terms, theirs=deck, conditions_theirs=PriceConditions([], "UTC", []))])
    calls = [(1212, "17165550104"), (1212, "12145550105"), (NO_CALLER_NUMBER, "12145550105")]
    records = [
        carrier.seen(at, call(at, 60, called, str(at)), is_ours=True, leg=Leg.ORIGINATING)._replace(origin=origin)
        for at, (origin, called) in enumerate(calls)
    ]
    carrier.matching.add_records(records, 1, ANSWERED_MS + 70_000)
    prices = carrier.tables.db.execute("SELECT price FROM book.record ORDER BY id").fetchall()
    assert [str(price) for (price,) in prices] == ["0.0200", "0.0100", "0.0300"]


@pytest.mark.parametrize(("zone", "minimum_s"), [("Atlantis/City", 60), ("UTC", 2**32 - 1)])
def test_pricing_failure_for_one_partner_does_not_affect_others(zone: str, minimum_s: int) -> None:
    carrier = Carrier("alfa", "bravo", [], Leg.ORIGINATING)
    deck = [ConditionalPriceRow("4", 0, None, 2**53 - 1, 0, minimum_s, 1, "", 2**53 - 1, 0, hour) for hour in HOURS]
    wrong = replace(carrier.terms, theirs=deck, conditions_theirs=PriceConditions([], zone, []))
    carrier.matching.set_terms([wrong, replace(carrier.terms, partner="charlie")])
    seen = [carrier.seen(at, call(at, 60, call_id=str(at)), is_ours=True, leg=Leg.ORIGINATING) for at in range(2)]
    with capture_logs() as logs:
        carrier.matching.add_records([seen[0], seen[1]._replace(partner="charlie")], 1, ANSWERED_MS + 70_000)
    assert [(one["event"], one["member_id"]) for one in logs] == [("calls without prices", "bravo")]
    prices = dict(carrier.tables.db.execute("SELECT partner, price FROM book.record").fetchall())
    assert prices == {"bravo": None, "charlie": Decimal("0.0042")}


def test_a_call_that_one_side_has_twice_counts_once() -> None:
    carrier = Carrier("alfa", "bravo", [], Leg.ORIGINATING)
    again = replace(call(0, 60), setup_ms=call(0, 60).setup_ms + 300)
    assert found(carrier, [call(0, 60), again], [call(0, 60)], 70_000) == [("duplicate", None, "None")]
    assert found(carrier, [], [call(0, 60)], 71_000) == [("duplicate", None, "None")]
    # Two attempts that nobody answered are two calls, at both sides.
    tries = [call(100, None, call_id="busy"), call(101, None, call_id="busy")]
    assert found(carrier, tries, tries, 170_000) == []


def test_difference_is_reported_even_if_the_block_time_goes_backwards() -> None:
    """At a chain at rest time passes by the node's clock, and the next block may be a little behind it."""
    carrier = Carrier("alfa", "bravo", [], Leg.ORIGINATING)
    assert found(carrier, [call(0, 60)], [], 70_000) == []
    assert found(carrier, [], [], 72_000) == []
    assert found(carrier, [], [call(0, 90)], 71_500) == [("differs", "talk", "0.0021")]


def test_a_step_that_failed_can_be_made_again() -> None:
    carrier = Carrier("alfa", "bravo", [], Leg.ORIGINATING)
    carrier.tables.db.execute("ALTER TABLE book.settled RENAME trunk TO gone")
    with pytest.raises(StoreError, match="cannot write"):
        found(carrier, [call(0, 60)], [call(0, 90)], 70_000)
    carrier.tables.db.execute("ALTER TABLE book.settled RENAME gone TO trunk")
    assert found(carrier, [call(0, 60)], [call(0, 90)], 70_000) == [("differs", "talk", "0.0021")]


def test_matching_resumes_after_a_kill(tmp_path: Path) -> None:
    path = tmp_path / "calls.duckdb"
    carrier = Carrier("alfa", "bravo", [], Leg.ORIGINATING)
    carrier.tables = CallDatabase(path, bytes(32), "alfa", WAIT_MS)
    carrier.matching = LiveMatcher(carrier.tables, carrier.ask)
    carrier.matching.set_terms([carrier.terms])
    assert found(carrier, [call(0, 60)], [], 70_000) == []
    carrier.tables.copy_to(tmp_path / "copy.duckdb")
    assert (tmp_path / "copy.duckdb").stat().st_mode & 0o777 == 0o600
    carrier.tables.close()

    carrier.tables = CallDatabase(path, bytes(32), "alfa", WAIT_MS)
    carrier.matching = LiveMatcher(carrier.tables, carrier.ask)
    carrier.matching.set_terms([carrier.terms])
    assert carrier.tables.read_position().height == 70_000
    assert found(carrier, [], [call(0, 10)], 71_000) == [("differs", "talk", "-0.0035")]
    carrier.tables.close()
    with duckdb.connect(str(tmp_path / "copy.duckdb"), read_only=True) as copy:
        assert copy.execute("SELECT partner, outcome, seconds_ours FROM call").fetchall() == [("bravo", "waiting", 60)]
        # Analysts may have an earlier DuckDB than this one.
        tags = copy.execute("SELECT tags FROM duckdb_databases() WHERE database_name = 'copy'").fetchall()
        assert tags[0][0]["storage_version"].startswith("v1.0.0")
    with pytest.raises(ConfigError, match="another chain, member or release"):
        CallDatabase(path, bytes(32), "bravo", WAIT_MS)


def test_announced_calls_are_matched_exactly() -> None:
    """A border has changed every Call-ID, and all calls begin at once to one number: their length would mislead."""
    carrier = Carrier("alfa", "bravo", [], Leg.ORIGINATING)
    records = []
    for number in range(10):
        ours, theirs = call(0, 60 + number, call_id=f"a{number}"), call(0, 69 - number, call_id=f"b{number}")
        for is_ours, one in ((True, ours), (False, theirs)):
            seen = carrier.seen(number, one, is_ours=is_ours, leg=Leg.ORIGINATING)
            records.append(seen._replace(announced_key=token("announced", number)))
    # What waits for the other side's record is found as well, one step later.
    new = [row for height, part in enumerate((records[::2], records[1::2]), 1) for row in step(carrier, part, height)]
    pairs = {(row["record_ours"], row["record_theirs"]) for row in new}
    assert pairs == {(f"ours/{number}", f"theirs/{number}") for number in range(10) if abs(2 * number - 9) > 2}


def test_calls_are_matched_by_call_id_if_only_one_side_has_an_announcement() -> None:
    carrier = Carrier("alfa", "bravo", [], Leg.ORIGINATING)
    ours, theirs = (
        [carrier.seen(place, call(0, 60, call_id=name), is_ours=is_ours, leg=Leg.ORIGINATING) for place, name in names]
        for is_ours, names in ((True, [(0, "x"), (1, "y")]), (False, [(0, "y"), (1, "x")]))
    )
    step(carrier, [one._replace(announced_key=token(one.place)) for one in ours] + theirs, 1)
    pairs = carrier.tables.db.execute("SELECT record_ours, record_theirs FROM book.call ORDER BY ALL").fetchall()
    assert pairs == [("ours/0", "theirs/1"), ("ours/1", "theirs/0")]


class NumberlessCarrier(Carrier):
    """A carrier all of whose calls are sensitive: its agent knows no number."""

    def ask(self, terms: PartnerTerms, records: Sequence[RecordToMatch]) -> list[HashedCalledNumber]:
        return [UNKNOWN_NUMBER] * len(records)


def test_sensitive_calls_are_matched_by_their_call_ids_and_have_no_price() -> None:
    """The other carrier's records have the times to the millisecond, and the number."""
    carrier = NumberlessCarrier("alfa", "bravo", [], Leg.ORIGINATING)
    exact = [call(after_s, 60, call_id=str(after_s)) for after_s in (7, 22, 59, 121)]
    longer = replace(exact[3], end_ms=exact[3].end_ms + 30_000)
    records = []
    for place, one in enumerate(exact):
        times = round_times(
            SourceCall(platform="kamailio", call_id="", raw="", setup_ms=one.setup_ms, answer_ms=one.answer_ms or 0)
        )
        rounded = replace(one, setup_ms=times.setup_ms, answer_ms=times.answer_ms, end_ms=times.answer_ms + 60_000)
        records.append(carrier.seen(place, rounded, is_ours=True, leg=Leg.ORIGINATING)._replace(number_key=None))
    theirs = [
        carrier.seen(place, one, is_ours=False, leg=Leg.TERMINATING) for place, one in enumerate([*exact[:3], longer])
    ]
    new = step(carrier, [*records, *theirs], 1)
    assert [(one["outcome"], one["why"], one["worth"]) for one in new] == [("differs", "talk", None)]
    query = "SELECT outcome, seconds_ours, price_ours, record_ours, record_theirs FROM book.call ORDER BY record_ours"
    assert carrier.tables.db.execute(query).fetchall() == [
        ("differs" if place == 3 else "matched", 60, None, f"ours/{place}", f"theirs/{place}") for place in range(4)
    ]


def test_calls_without_terms_are_matched_by_number_and_have_no_price() -> None:
    """The Call-IDs differ, and both calls begin at once."""
    carrier = Carrier("alfa", "bravo", [], Leg.ORIGINATING)
    carrier.matching.set_terms([])
    numbers = ("442079400001", "33123456789")
    ours, theirs = ([call(0, 60, called, name + called) for called in numbers] for name in ("a", "b"))
    longer = replace(theirs[1], end_ms=theirs[1].end_ms + 30_000)
    assert found(carrier, ours, [longer, theirs[0]], 90_000) == [("differs", "talk", "None")]
    query = "SELECT record_ours, record_theirs, price_ours FROM book.call ORDER BY ALL"
    assert carrier.tables.db.execute(query).fetchall() == [("ours/0", "theirs/1", None), ("ours/1", "theirs/0", None)]


@pytest.mark.parametrize(
    ("leg", "source", "direction", "price"),
    [
        (Leg.ORIGINATING, "", "outgoing", "0.0200"),
        (Leg.ORIGINATING, "partner", "incoming", "0.0100"),
        (Leg.TERMINATING, "", "incoming", "0.0100"),
        (Leg.TERMINATING, "own", "outgoing", "0.0200"),
    ],
)
def test_the_direction_of_a_call_decides_whose_price_it_has(leg: Leg, source: str, direction: str, price: str) -> None:
    class Agent(Carrier):
        def ask(self, terms: PartnerTerms, records: Sequence[RecordToMatch]) -> list[HashedCalledNumber]:
            ends = {"is_from_partner": source == "partner", "is_to_partner": source == "own"}
            return [msgspec.structs.replace(one, **ends) for one in super().ask(terms, records)]

    carrier = Agent("alfa", "bravo", [], leg)
    ours, theirs = ([PriceRow("44", 0, None, rate, 0, 1, 1, "UK")] for rate in (1_000_000, 2_000_000))
    carrier.matching.set_terms([replace(carrier.terms, ours=ours, theirs=theirs)])
    step(carrier, [carrier.seen(0, call(0, 60), is_ours=True, leg=leg)], 1)
    rows = carrier.tables.db.execute("SELECT direction, price FROM book.record").fetchall()
    assert rows == [(direction, Decimal(price))]


def test_prices_that_a_partner_reports_are_those_of_earlier_and_later_calls() -> None:
    """The partner recorded another number than we did, and then a call that we do not have."""
    carrier = Carrier("alfa", "bravo", [], Leg.ORIGINATING)
    other = call(0, 60, "33123456789")
    assert found(carrier, [call(0, 60)], [other], 70_000) == [("differs", "called number", "0.0000")]
    reported = [ReportedPrice(f"theirs/{place}", "outgoing", "France", 380 + place) for place in range(2)]
    carrier.matching.set_terms([replace(carrier.terms, reported_prices=reported)])
    query = "SELECT price_ours, price_theirs FROM book.settled"
    assert carrier.tables.db.execute(query).fetchall() == [(Decimal("0.0042"), Decimal("0.0380"))]
    seen = carrier.seen(1, call(100, 60, "33123456789", "two"), is_ours=False, leg=Leg.ORIGINATING)
    step(carrier, [seen], 170_000)
    query = "SELECT destination, price_theirs FROM book.call WHERE record_ours IS NULL"
    assert carrier.tables.db.execute(query).fetchall() == [("France", Decimal("0.0381"))]


def step(carrier: Carrier, records: list[RecordToMatch], height: int) -> list[dict[str, Any]]:
    return carrier.matching.add_records(records, height, ANSWERED_MS + height)


@pytest.mark.parametrize(
    ("leg", "first", "again", "direction"),
    [
        (Leg.ORIGINATING, {"is_from_partner": True}, {"is_unassigned": True}, "incoming"),
        (Leg.TERMINATING, {"is_to_partner": True}, {"is_unassigned": True}, "outgoing"),
        (Leg.ORIGINATING, {"is_from_partner": True}, {}, "outgoing"),
    ],
    ids=["incoming trunk removed", "outgoing trunk removed", "wrong trunk corrected"],
)
def test_who_pays_for_a_call_changes_only_if_a_trunk_shows_it(leg, first, again, direction) -> None:
    carrier, answer = Carrier("alfa", "bravo", [], leg), first
    matcher = LiveMatcher(
        carrier.tables, lambda *asked: [msgspec.structs.replace(one, **answer) for one in carrier.ask(*asked)]
    )
    matcher.set_terms([carrier.terms])
    records = [carrier.seen(0, call(0, 60), is_ours=is_ours, leg=leg) for is_ours in (True, False)]
    matcher.add_records(records, 1, ANSWERED_MS + 70_000)

    answer, day = again, ANSWERED_MS // DAY_MS
    corrected = replace(carrier.terms, changes=[TermsChange("a correction", day, day, 1, is_rate=False)])
    start_rereading(carrier.tables, [corrected], {"bravo": 0}, lambda _: 1, lambda _: None)
    assert carrier.tables.fetch_rows("SELECT direction FROM book.call") == []
    matcher.add_records_again(records, 1, ANSWERED_MS + 70_000)
    assert carrier.tables.fetch_rows("SELECT direction FROM book.call") == [(direction,)]
