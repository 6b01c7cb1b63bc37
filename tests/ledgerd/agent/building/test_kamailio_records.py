"""The records that the agent builds from Kamailio's CDRs."""

import json
from itertools import product

from benchmarks.agent.way_documents import make_documents

from ledger.cdr import Leg, Observer, read_records
from ledgerd.agent.sources.figure_monitor import FigureMonitor
from ledgerd.agent.sources.spooler import validate_document
from ledgerd.agent.spool.frames import Frame
from ledgerd.cdr.platforms.base import DocumentKind, FoundDocument
from ledgerd.cdr.platforms.kamailio.adapter import KamailioAdapter
from ledgerd.records.partners.call_routes import CallRoute, RoutingSlip, encode_slip
from tests.ledgerd.agent.agent_kit import GENESIS, cdr
from tests.ledgerd.agent.building.builder_kit import PROFILES, made, make_builder
from tests.ledgerd.cdr.platforms.quality.relayed_calls import mos_milli_at, relayed_cdr

NOW_MS = GENESIS.genesis_time_ms + 1_000_000
START_S = NOW_MS // 1000 - 100


def test_leg_field_sets_the_record_leg_and_quality_observer() -> None:
    expected = {
        "": (Leg.ORIGINATING, Observer.CALLER),
        "originating": (Leg.ORIGINATING, Observer.CALLER),
        "terminating": (Leg.TERMINATING, Observer.CALLEE),
        "transit": (Leg.TRANSIT, Observer.BOTH),
    }
    documents = [json.dumps(relayed_cdr(START_S) | {"leg": leg}).encode() for leg in expected]
    records = read_records([built.data for built in made(make_builder(PROFILES[0]), documents, NOW_MS)])
    assert [(record.leg, record.quality.observer) for record in records] == list(expected.values())


def test_a_routed_call_has_the_worse_direction_and_the_leg_of_its_route() -> None:
    cases = list(product((0, 1, 5, 16, 30), (0, 1, 5, 16, 30), (None, Leg.TERMINATING, Leg.TRANSIT)))
    frames = []
    for to_caller, to_callee, leg in cases:
        document = relayed_cdr(START_S, to_customer=to_caller, to_supplier=to_callee)
        slip = encode_slip(RoutingSlip((CallRoute("bora", leg=leg),), account="bora"))
        frames.append(Frame(1, NOW_MS, int(DocumentKind.KAMAILIO), json.dumps(document).encode(), slip=slip))
    records = read_records([built.data for built in make_builder(PROFILES[3]).build_all(frames, NOW_MS)])
    for record, (*losses, leg) in zip(records, cases, strict=True):
        assert (record.quality.mean.mos_milli, record.leg) == (mos_milli_at(max(losses)), leg or Leg.ORIGINATING)


def test_cdr_that_is_too_old_is_refused_without_affecting_others() -> None:
    documents = [cdr(number) for number in range(3)] + [cdr(4, end_ms=NOW_MS - 10 * 86_400_000)]
    refusals = [bool(built.refusal) for built in made(make_builder(PROFILES[0]), documents, NOW_MS)]
    assert refusals == [False, False, False, True]


def test_durations_that_contradict_timestamps_flag_the_source() -> None:
    adapter, monitor = KamailioAdapter(), FigureMonitor()
    cdrs = [json.loads(document) for document in make_documents("kamailio", 200)]

    def receive(changes: dict[str, str]) -> None:
        documents = [FoundDocument(json.dumps(fields | changes).encode()) for fields in cdrs]
        monitor.add(adapter, [validate_document(adapter, document) for document in documents])

    receive({})
    assert monitor.in_doubt == {}
    for _ in range(5):
        receive({"duration": "99999"})
    assert list(monitor.in_doubt) == ["kamailio"]
