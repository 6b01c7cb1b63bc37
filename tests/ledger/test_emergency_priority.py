"""Only small transactions that consist entirely of emergency calls have priority."""

import pytest
from msgspec.structs import replace

from ledger.cdr import CallRecord, Conference, ConferenceRecord, ConferenceTopology, LinkedRecord, Service
from ledger.codec import encode
from ledger.emergency_priority import URGENT_RECORDS_MAX, are_all_emergency, is_urgent_record, may_be_urgent
from ledgerd.node.simulator.sim_chain import GENESIS_MS, SimChain, make_record

CALL = make_record(1, GENESIS_MS + 1000)
HELP = replace(CALL, service=Service.EMERGENCY)


def linked(record: CallRecord) -> LinkedRecord:
    """Return the record as the second version of the protocol has it."""
    fields = [getattr(record, name) for name in record.__struct_fields__]
    return LinkedRecord(2, *fields[1:], bytes(40))


def in_conference(record: CallRecord) -> ConferenceRecord:
    """Return the record as that of a conference, which the third version of the protocol has."""
    fields = [getattr(record, name) for name in record.__struct_fields__]
    return ConferenceRecord(4, *fields[1:], bytes(40), Conference(ConferenceTopology.MCU, 3))


@pytest.mark.parametrize("of_version", [lambda record: record, linked, in_conference], ids=["1", "2", "4"])
def test_emergency_call_is_recognised_from_its_encoded_bytes(of_version):
    assert is_urgent_record(encode(of_version(HELP)))
    others = [replace(CALL, service=service) for service in Service if service is not Service.EMERGENCY]
    assert not any(is_urgent_record(encode(of_version(record))) for record in others)


@pytest.mark.parametrize(
    ("records", "is_urgent"),
    [
        ([HELP], True),
        ([HELP] * URGENT_RECORDS_MAX, True),
        ([HELP] * (URGENT_RECORDS_MAX + 1), False),
        ([HELP, CALL], False),
        ([CALL, HELP], False),
        ([], False),
    ],
)
def test_only_a_small_batch_of_emergency_calls_alone_is_urgent(records, is_urgent):
    assert are_all_emergency(records) is is_urgent


def test_urgent_transaction_is_recognised_before_and_after_decoding():
    world = SimChain(4)
    for records, is_urgent in (([HELP], True), ([CALL], False), ([HELP] * 33, False)):
        calls = [replace(record, call_commitment=bytes([place]) * 16) for place, record in enumerate(records)]
        raw = world.pack(0, [encode(record) for record in calls], GENESIS_MS + 1000)
        assert world.check(raw).is_urgent is is_urgent
        if is_urgent or Service.EMERGENCY not in {record.service for record in records}:
            assert may_be_urgent(raw) is is_urgent
