"""A node records a call that its proxy has rejected only if it came from a trunk or an authenticated caller."""

import pytest

from ledgerd.agent.building.build_results import BuiltRecord, SkippedAttempt
from ledgerd.agent.building.call_assembly import JoinTimeouts
from ledgerd.agent.building.record_builder import ChainRules, RecordBuilder
from ledgerd.agent.spool.frames import Frame
from ledgerd.cdr.platforms.base import DocumentKind
from ledgerd.cdr.platforms.registry import Adapters
from ledgerd.records.builder import CarrierProfile
from ledgerd.records.partners.pair_linker import PairLinker, PairTrunk
from tests.ledgerd.agent.agent_kit import GENESIS, MEMBER, NOW_MS, RULES, SECRET, cdr


@pytest.mark.parametrize(
    ("fields", "result"),
    [
        ({"src_ip": "192.0.2.1", "only_from_trunk": "1"}, BuiltRecord),
        ({"src_ip": "198.51.100.9", "only_from_trunk": "1"}, SkippedAttempt),
        ({"src_ip": "198.51.100.9"}, BuiltRecord),
    ],
)
def test_rejection_of_a_scanner_gets_no_record(fields, result):
    trunks = {"beta": PairTrunk(partner="beta", address=["192.0.2.1"])}
    linker = PairLinker(trunks, {}, member_id=MEMBER, member_secret=SECRET, chain_id=bytes(32))
    builder = RecordBuilder(
        adapters=Adapters().by_kind,
        profile=CarrierProfile(SECRET, pair_linker=linker),
        chain=ChainRules(RULES, GENESIS.parameters),
        member_id=MEMBER,
        times=JoinTimeouts(),
    )
    document = cdr(1, end_ms=NOW_MS, start_time=f"{NOW_MS // 1000}.000", sip_code="404", **fields)
    (made,) = builder.build_all([Frame(0, NOW_MS, DocumentKind.KAMAILIO, document)], NOW_MS)
    assert type(made) is result
