"""Two carriers, each with a node and an agent, find their differences seconds after the calls."""

import json
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import replace
from decimal import Decimal
from pathlib import Path

import duckdb
import pytest
from harness.local_processes import stop_all

from ledgerd.rating.periods import format_day
from tests.integration.carrier.settlement.carrier_commands import Carrier
from tests.integration.carrier.settlement.settle_run_kit import Settling, post_calls, settling, two_carriers
from tests.integration.cluster_kit import WarmAgent, get, wall_ms
from tests.kits.waiting import wait_until
from tests.ledgerd.rating.days import DAY_MS, Call, Day, as_yesterday, date_of, make_day, write_deck

pytestmark = pytest.mark.xdist_group("carriers")


@pytest.fixture(scope="module")
def carriers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[Carrier]]:
    with two_carriers(tmp_path_factory.mktemp("settling")) as found:
        yield found


def test_each_side_finds_every_difference(carriers: list[Carrier], tmp_path: Path) -> None:
    ours, theirs = carriers
    day = as_yesterday(make_day(2_026, lambda _: 41_200, calls=300, common_ids=0.5))
    with settling(ours, theirs, write_deck(tmp_path / "deck.csv")) as sides:
        post_calls(ours.agent, day.ours)
        post_calls(theirs.agent, day.theirs)
        for side, only_ours, only_theirs in (
            (sides[0], day.only_ours, day.only_theirs),
            (sides[1], day.only_theirs, day.only_ours),
        ):
            expected = Counter(
                {
                    "differs": day.differs,
                    "only-ours": only_ours,
                    "only-theirs": only_theirs,
                    "duplicate": day.duplicates_ours + day.duplicates_theirs,
                }
            )
            wait_until(f"{+expected}", lambda side=side, expected=expected: side.outcomes() == +expected)
        _check_money(sides[0], day, tmp_path / "copy.duckdb")
        _check_balance(ours, theirs, date_of(day))
        _check_kill(sides[0], [ours, theirs], day.ours[-1])


def test_caller_origin_mismatch_is_reported_as_a_price_difference(tmp_path: Path) -> None:
    """The partner took a call for one without a caller's number, which costs more."""
    deck = tmp_path / "deck.csv"
    deck.write_text("prefix,destination,rate EEA,rate non-EEA,currency\n4477,UK Mobile,0.02,0.25,EUR\n")
    start_ms = wall_ms() // DAY_MS * DAY_MS - DAY_MS // 2
    calls = [
        Call(at_ms, at_ms, at_ms + 60_000, f"44770090{number:04}", f"{number}@sbc")
        for number in range(3)
        for at_ms in [start_ms + number * 600_000]
    ]
    with two_carriers(tmp_path / "network") as (ours, theirs), settling(ours, theirs, deck) as sides:
        shown = ours.said("show", theirs.name, "--save", tmp_path / "prices")
        assert "2 rates; rates depend on whether the caller's number is from the EEA" in shown
        assert {file.read_text().splitlines()[2] for file in (tmp_path / "prices").iterdir()} == {
            "4477,UK Mobile,0.25000000,0.00000000,1,1,,,EUR,0.25000000,0.00000000,for callers outside the region"
        }
        for carrier in (ours, theirs):
            post_calls(carrier.agent, calls[:1], "+33123456789")
        post_calls(ours.agent, calls[1:2], "+33123456789")
        post_calls(theirs.agent, calls[1:2], "anonymous")
        # Both in the EEA.
        post_calls(ours.agent, calls[2:], "+33123456789")
        post_calls(theirs.agent, calls[2:], "+4930123456")
        wait_until("the difference", lambda: sides[0].outcomes() == {"differs": 1})
        (line,) = sides[0].said("differences", "--last", 0, "--json").splitlines()
        found = json.loads(line)
        assert (found["why"], found["price_ours"], found["price_theirs"]) == ("origin", "0.0200", "0.2500")
        _check_incomplete_comparison(sides[0], ours, replace(calls[0], call_id="unread@sbc"))


def _check_incomplete_comparison(side: Settling, carrier: Carrier, call: Call) -> None:
    """Check that commands say so, and end with 2, while the service is stopped or cannot ask its agent."""

    def complaint(*command: str) -> str:
        done = carrier.settle(*command)
        assert "no differences" not in done.stdout
        return done.stderr if done.returncode == 2 else ""

    stop_all([side])
    assert "is not running" in complaint("differences", "gamma")
    assert "is not running" in complaint("account", "gamma", format_day(call.setup_ms // DAY_MS))
    (carrier.home / "agent-token").write_text("lt_revoked")
    side.start()
    post_calls(carrier.agent, [call])
    wait_until(side.log_tail, lambda: "the agent rejected the token" in side.log.read_text())
    assert "the agent rejected the token" in complaint("differences", "gamma")


def test_calls_before_the_trunk_was_configured_are_reassigned(tmp_path: Path) -> None:
    """With billing terms, and an agent that at first knows no partner."""
    deck = tmp_path / "deck.csv"
    deck.write_text("prefix,rate,currency\n4477,1.00,EUR\n")
    start_ms = wall_ms() // DAY_MS * DAY_MS - DAY_MS - DAY_MS // 2
    call, day = Call(start_ms, start_ms, start_ms + 61_000, "447700900001", "early@sbc"), format_day(start_ms // DAY_MS)
    terms = ("--cycle", "week", "--billing-timezone", "Europe/Vienna", "--call-rounding", "1-up")
    with two_carriers(tmp_path / "network") as (ours, theirs):
        unconfigured = WarmAgent(ours.agent)
        try:
            unconfigured.start()
            unconfigured.wait_ready()
            post_calls(ours.agent, [call])
            wait_until("the record", lambda: (get(ours.node, "/v1/records") or {}).get("records"))
        finally:
            stop_all([unconfigured])
        with settling(ours, theirs, deck, *terms) as sides:
            assert "week, time zone Europe/Vienna" in theirs.said("show", ours.name)
            post_calls(theirs.agent, [call])
            wait_until("the missing record", lambda: sides[1].outcomes() == {"only-ours": 1})
            agent = ("--agent", ours.agent.url, "--agent-token-file", ours.home / "agent-token")
            done = ours.settle("correction", "reassign", theirs.name, day, "--reason", "New trunk", *agent)
            assert done.returncode == 0, done.stderr
            assert (
                f"{ours.name} pays {theirs.name} 1.10 EUR" in ours.settle("statement", "send", theirs.name, day).stdout
            )
            agreed = theirs.settle("statement", "agree", ours.name, day)
            assert agreed.returncode == 0, agreed.stderr


def _check_money(side: Settling, day: Day, path: Path) -> None:
    """Open a copy while the service runs, as an analyst does."""
    side.said("copy-database", path)
    with duckdb.connect(str(path), read_only=True) as tables:
        query = "SELECT count(*) FILTER (outcome = 'matched'), sum(price_ours) FROM call"
        ((matched, amount),) = tables.execute(query).fetchall()
    assert matched == day.matched
    assert f"{amount + Decimal('0.000001'):.2f}" == day.truth()["amount_ours"]


def _check_balance(ours: Carrier, theirs: Carrier, day: str) -> None:
    """One sends what it owes; the other agrees once a person has looked at what differs."""
    sent = ours.settle("statement", "send", theirs.name, day)
    assert f"Sent to {theirs.name}: {ours.name} pays {theirs.name}" in sent.stdout, sent.stderr
    assert "no balance has been agreed" in ours.settle("statement", "show", theirs.name, day).stderr
    assert "calls in this period differ" in theirs.settle("statement", "agree", ours.name, day).stderr
    agreed = theirs.settle("statement", "agree", ours.name, day, "--force")
    assert agreed.returncode == 0, agreed.stderr
    documents = [
        json.loads(own.settle("statement", "show", other.name, day, "--json").stdout)
        for own, other in ((ours, theirs), (theirs, ours))
    ]
    assert documents[0] == documents[1]
    assert f"{documents[0]['amount']} EUR" in sent.stdout


def _check_kill(side: Settling, carriers: Sequence[Carrier], last: Call) -> None:
    """A service that was killed goes on where it was, and finds what came meanwhile."""
    before = side.outcomes()
    side.kill()
    assert side.outcomes() == before
    for carrier, longer_ms in zip(carriers, (0, 60_000), strict=True):
        later = replace(last, answer_ms=last.setup_ms, end_ms=last.setup_ms + 90_000 + longer_ms, call_id="later")
        post_calls(carrier.agent, [later])
    side.start()
    wait_until("the last call", lambda: side.outcomes() == before + Counter({"differs": 1}))
