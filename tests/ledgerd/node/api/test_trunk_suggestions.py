"""Which trunks a node suggests for some calls."""

import pytest

from ledger.number_entries import NumberRangeEntry
from ledger.state.state import EMPTY_STATE
from ledgerd.call_verification.numbering import Numbering
from ledgerd.cdr.trunks.trunk_lists import CallAddresses
from ledgerd.node.api.pairs.suggestions import suggest_trunks
from ledgerd.records.partners.pair_linker import match_pair_trunks

STATE = EMPTY_STATE.changed(
    {
        ("range", "49"): NumberRangeEntry("beta", 0, None),
        ("range", "44"): NumberRangeEntry("alpha", 0, None),
    }
)


def calls_to(address, *, beta=0, alpha=0, nobody=0):
    callees = ["+4930901820"] * beta + ["+442079460101"] * alpha + ["+12025550123"] * nobody
    return [CallAddresses("10.0.0.1", address, callee) for callee in callees]


@pytest.mark.parametrize(
    ("calls", "commands"),
    [
        (calls_to("203.0.113.7", beta=9, nobody=1), ["ledgerctl trunks add beta 203.0.113.7"]),
        (calls_to("203.0.113.7", beta=8, nobody=2), []),  # a transit carrier
        (calls_to("10.0.0.2", alpha=5), []),
        (calls_to("gw.example; reboot", beta=5), []),
        (calls_to("fe80::1%$(reboot)", beta=5), []),
        ([], []),
    ],
)
def test_gateway_that_gets_only_a_members_numbers_is_suggested(calls, commands):
    matcher = match_pair_trunks({}, "alpha")
    found = suggest_trunks(calls, matcher, state=STATE, numbering=Numbering(STATE), member_id="alpha")
    assert [each.command for each in found] == commands
