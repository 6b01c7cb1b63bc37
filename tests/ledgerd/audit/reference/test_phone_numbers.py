"""Both implementations on members that claim, grant and take back numbers: one state, or one reason why not."""

from random import Random
from typing import Any

import msgspec
import pytest

from ledger.number_entries import CallCapacity, InterconnectionPoint, WarningReason
from ledger.state.numbering import AnnouncingChange, Grant, InterconnectionChange, WarningChange
from ledger.transaction import Kind
from tests.ledgerd.audit.chains import FIVE, make_genesis
from tests.ledgerd.audit.reference.agreement import signatures_remembered
from tests.ledgerd.audit.reference.side_by_side import SideBySide

GENESIS = msgspec.structs.replace(make_genesis(members=FIVE), version=2)
PREFIXES = ["", "4", "44", "442", "49"]
"""Few, so that they overlap."""
POINTS = [InterconnectionPoint(name, "sip:gw.example.net", "", CallCapacity.TENS) for name in ("a", "b")]
DAY_MS = 86_400_000
STEPS = 250


def any_payload(random: Random, now_ms: int) -> tuple[Kind, Any]:
    """Return what a member may say of numbers, whether it may or not."""
    prefixes = sorted(random.sample(PREFIXES, random.choice((1, 1, 2, 3))))
    how = random.randrange(10)
    if how < 7:
        return Kind.GRANT, Grant(prefixes, random.choice((*FIVE[:2], *FIVE[:2], FIVE[2], None, "nobody")))
    if how == 7:
        return Kind.ANNOUNCING, AnnouncingChange(prefixes[:1], random.randrange(2))
    if how == 8:
        return Kind.POINTS, InterconnectionChange(random.sample(POINTS, random.randrange(3)))
    until_ms = random.choice((None, now_ms, now_ms + 5 * DAY_MS, now_ms + 31 * DAY_MS))
    return Kind.WARNING, WarningChange(prefixes[0], random.choice(list(WarningReason)[:2]), until_ms)


@pytest.mark.parametrize("seed", range(3))
def test_implementations_agree_on_the_state_after_random_number_payloads(seed: int) -> None:
    random, both, now_ms = Random(seed), SideBySide(GENESIS), GENESIS.genesis_time_ms
    outcomes = set()
    with signatures_remembered():
        for _ in range(STEPS):
            now_ms += random.choice((1_000, 1_000, DAY_MS))
            kind, payload = any_payload(random, now_ms)
            outcomes.add((kind, both.apply(random.choice(FIVE), kind, payload, now_ms)))
        assert both.state.entries_of("range")
        assert both.state.entries_of("wishes")
    assert {(kind, "") for kind in (Kind.GRANT, Kind.ANNOUNCING, Kind.POINTS, Kind.WARNING)} <= outcomes
    assert {(Kind.GRANT, "member_id"), (Kind.GRANT, "prefixes"), (Kind.WARNING, "until_ms")} <= outcomes
