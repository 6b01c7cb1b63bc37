"""The members of a shared chain close it, and each call is billed once: there, or on its pair's successor."""

import re
import shlex
from contextlib import ExitStack

import pytest

from ledger.util.time_units import DAY_MS, HOUR_MS
from ledgerd.carrier.upkeep.leaving.lost_quorum import closers_needed
from ledgerd.rating.periods import format_day
from tests.integration.carrier.settling_kit import (
    ADDRESSES,
    SUBSCRIBERS,
    TODAY,
    TRUNKS,
    Call,
    Party,
    agree_on_balance,
    agree_on_rates,
    cents_from_alpha,
    owed_by_alpha,
)
from tests.integration.documented_commands import blocks_of, logical_lines
from tests.kits.carrier_kit import make_carrier, make_chain
from tests.kits.service_kit import kamailio_cdr

pytestmark = pytest.mark.xdist_group("carriers")
AGREED, AGREED_LATER, OPEN = range(TODAY - 5, TODAY - 2)
GAMMA = "192.0.2.3"
(BLOCK,) = (block for block in blocks_of("docs/operate/leaving.md") if block.section == "A larger chain")
CLOSE, CARRY_OVER = map(shlex.split, logical_lines(BLOCK.commands))


@pytest.mark.parametrize(
    ("voting_sets", "closers", "needed"),
    [(["abc"], "a", 0), (["abcd"], "a", 1), (["abcd"], "ax", 1), (["abcdefg"], "a", 2), (["abc", "bcd"], "a", 1)],
)
def test_no_quorum_may_remain_in_any_voting_set(voting_sets, closers, needed):
    assert closers_needed(voting_sets, set(closers)) == needed


@pytest.fixture
def members(tmp_path):
    carriers = [make_carrier(tmp_path, name, settlement={"wait": 1}) for name in ("alpha", "beta", "gamma", "delta")]
    make_chain(*carriers, shared="club", partners=TRUNKS | {"alpha": TRUNKS["alpha"] | {"gamma": {"address": GAMMA}}})
    with ExitStack() as stack:
        parties = [Party(carrier, stack) for carrier in carriers]
        for party in parties:
            party.start()
        for party in parties:
            party.wait_until_running("club")
        yield parties


def to_gamma(day, seconds, source):
    end_ms = day * DAY_MS + 10 * HOUR_MS + 1000 * seconds
    return kamailio_cdr(
        f"call-{seconds}", source, GAMMA, talk_s=seconds, end_ms=end_ms, to=f"sip:+3314268{seconds:04}@example.net"
    )


@pytest.mark.timeout(600)
def test_a_chain_of_four_is_closed_and_carried_over_by_the_longest_archive(members, tmp_path):
    alpha, beta, gamma, delta = members
    for party in (beta, gamma):
        party.run("ledgerctl", "agreement", "mailbox")
    agree_on_rates(alpha, beta, AGREED)
    offer = alpha.run(
        "ledgerctl", "agreement", "propose", "gamma", "--their-prices", "rates.csv", "--from", format_day(AGREED)
    )
    gamma.run("ledgerctl", "agreement", "accept", "alpha", re.search(r"accept alpha (\w+)", offer)[1])
    final, waiting, transit = Call(OPEN, 300), Call(OPEN, 400), Call(OPEN, 50, "beta")
    for party in (alpha, beta):
        party.send([Call(AGREED, 100), Call(AGREED_LATER, 200), final])
    for party in (alpha, beta):
        party.wait_for_calls("club", (AGREED, OPEN), 3, 3)
    agree_on_balance(alpha, beta, [AGREED])
    alpha.sign_balance("send", "beta", format_day(AGREED_LATER))

    # Alpha's copy ends here. It takes more calls while the others are down, and closes.
    for party in (beta, gamma, delta):
        party.stop()
    calls_to_gamma = [to_gamma(OPEN, 50, ADDRESSES["beta"]), to_gamma(OPEN + 1, 700, SUBSCRIBERS)]
    alpha.service.post_cdrs([waiting.cdr("alpha"), *calls_to_gamma])
    alpha.service.until(lambda: alpha.service.get("/chains/club/v1/status")["pool_records"] == 4)
    closed = alpha.run(*CLOSE, "--yes")
    assert "alpha pays gamma 7.50 EUR" in closed
    assert "from 1 other producer" in closed
    shared = alpha.run(
        "ledger-verify", "archive", "club.closing.from-alpha", "--genesis", "alpha/chains/club/genesis.json"
    )
    assert "OK: chain closed by alpha" in shared
    assert "EUR" not in shared
    assert "(beta, delta, gamma) are a quorum" in alpha.run("ledgerctl", "carry-over", status=1)

    for party in (beta, gamma, delta):
        party.start()
    beta.wait_until_running("club")
    beta.wait_for_calls("club", (AGREED, OPEN), 3, 3)
    beta.sign_balance("agree", "alpha", format_day(AGREED_LATER))
    for party in (gamma, delta):
        party.stop()
    beta.send([waiting, transit])
    beta.service.until(lambda: beta.service.get("/chains/club/v1/status")["pool_records"] == 2)
    (tmp_path / "club.closing").unlink()
    beta.run(*CLOSE, "--yes")

    make_chain(alpha.carrier, beta.carrier)
    for party in (alpha, beta):
        party.wait_until_running(party.partner)
    beta.run("ledgerctl", "agreement", "mailbox")
    agree_on_rates(alpha, beta, AGREED)
    for _ in range(2):
        assert f"{format_day(AGREED_LATER)} was agreed after your copy ends" in alpha.run(*CARRY_OVER)
    beta.run("ledgerctl", "carry-over", "--archive", "club.closing.from-alpha")
    for party in (alpha, beta):
        party.wait_for_calls(party.partner, (AGREED, OPEN), 3, 3)
    balance = agree_on_balance(alpha, beta, (AGREED, OPEN))
    assert cents_from_alpha(balance["payments"]) == owed_by_alpha([final, waiting, transit])
    assert len(beta.service.get("/chains/alpha/v1/records")["records"]) == 6, "beta sees no call with gamma"
