"""The raw CDR of a record gives back documents from which the same call is read."""

import io
from pathlib import Path

import pytest

from ledgerd.agent.building.call_assembly import JoinTimeouts, assemble_calls, document_role
from ledgerd.agent.building.pending_documents import PendingDocument
from ledgerd.carrier.mediation.router.recorded_cdrs import CdrRecovery
from ledgerd.carrier.mediation.router.sorter import CallSorter
from ledgerd.cdr.files.document_reader import read_documents
from ledgerd.cdr.platforms.base import TIME_MS_MAX
from ledgerd.cdr.platforms.parsed_calls import merge_key
from ledgerd.cdr.platforms.registry import Adapters

FIXTURES = Path(__file__).parents[3] / "fixtures"
ADAPTERS = Adapters()


@pytest.mark.parametrize(
    ("platform", "pattern"),
    [
        ("kamailio", "kamailio-*-cdr.jsonl"),
        ("kamailio-acc", "kamailio-*-transactions.jsonl"),
        ("asterisk", "asterisk/**/*.csv"),
        ("freeswitch", "freeswitch-1.10.12/**/*.json"),
        ("opensips", "opensips/**/*.json*"),
    ],
)
def test_a_call_is_recovered_from_its_raw_cdr(platform, pattern):
    adapter, parts = ADAPTERS.by_name[platform], {}
    file = io.BytesIO(min(FIXTURES.glob(pattern)).read_bytes())
    documents = [
        each.document for chunk in read_documents(adapter, file.read) for each in chunk.found if not each.fault
    ]
    for number, document in enumerate(documents):
        source = adapter.parse(document)
        pending = PendingDocument(number, b"", document_role(source), adapter.kind, 0, document)
        parts.setdefault(merge_key(source), []).append((pending, source))
    calls = [
        call for own in parts.values() for call in assemble_calls(own, times=JoinTimeouts(), now_ms=TIME_MS_MAX).calls
    ]
    recovery = CdrRecovery(ADAPTERS, CallSorter(ADAPTERS.by_kind, None, JoinTimeouts()))
    assert calls
    for call, _, own in calls:
        recovered = recovery.recover(call.raw.encode(), call.__eq__)
        is_merged = call.group and len(own) > 1
        assert is_merged or (recovered and [kind for kind, _ in recovered[0]] == [adapter.kind] * len(own))
    assert recovery.recover(calls[0].call.raw.encode(), lambda _: False) is None
