"""Asterisk writes a row for each telephone that rang. The rows of the fixture were written by Asterisk 22.10."""

import io
from pathlib import Path

import pytest
from msgspec.structs import replace

from ledger.cdr import ReleasedBy
from ledgerd.agent.building.call_assembly import JoinTimeouts, assemble_calls, document_role
from ledgerd.agent.building.pending_documents import PendingDocument
from ledgerd.cdr.files.document_reader import read_documents
from ledgerd.cdr.joining import merge_call_documents, merge_groups
from ledgerd.cdr.platforms.asterisk.adapter import make_asterisk
from ledgerd.cdr.platforms.asterisk_rows_of_call import is_inner_local_channel
from ledgerd.cdr.platforms.base import Adapter
from ledgerd.cdr.platforms.mapping.adapter import preset_adapter
from ledgerd.cdr.platforms.parsed_calls import SourceCall
from ledgerd.cdr.platforms.registry import Adapters
from ledgerd.cdr.platforms.table_format import ASTERISK
from tests.ledgerd.cdr.documents import split_documents

ROWS = (Path(__file__).parents[2] / "fixtures" / "asterisk" / "Master-22-groups.csv").read_bytes()


FIRST = (Path(__file__).parents[2] / "fixtures" / "asterisk" / "Master-22-answered-first.csv").read_bytes()
PRESET = Adapters({"mapped": {"pbx": {"preset": "asterisk"}}}).by_name["pbx"]


def parse_rows(adapter: Adapter | None = None, rows: bytes = ROWS) -> list[SourceCall]:
    adapter = adapter or make_asterisk({})
    return [call for row in split_documents(adapter, rows)[0] if isinstance(call := adapter.parse(row), SourceCall)]


@pytest.mark.parametrize("adapter", [None, PRESET], ids=["adapter", "preset"])
def test_telephones_that_rang_for_one_call_make_one_record(adapter: Adapter | None) -> None:
    """A group with an answer, one where all are busy, a queue, and a group of Local channels as FreePBX has them."""
    calls: dict[str, list[SourceCall]] = {}
    # A mapping does not recognise inner halves.
    rows = ROWS if adapter is None else b"".join(line for line in ROWS.splitlines(True) if b';2"' not in line)
    for call in parse_rows(adapter, rows):
        calls.setdefault(call.call_id, []).append(call)
    found = []
    for group in calls.values():
        waiting = [(PendingDocument(at, b"", document_role(row), 0, 0, b""), row) for at, row in enumerate(group)]
        early = assemble_calls(waiting, times=JoinTimeouts(), now_ms=9_000)
        assert (early.calls, len(early.postponed)) == ([], len(group))
        result = assemble_calls(waiting, times=JoinTimeouts(), now_ms=10_000)
        assert (result.dead, result.postponed) == ([], [])
        ((call, _, parts),) = result.calls
        assert sorted(part.number for part in parts) == list(range(len(group)))
        found.append((call.sip_code, (call.end_ms - call.answer_ms) // 1000 if call.answer_ms else None))
    assert found == [(200, 2), (486, None), (200, 3), (200, 2)]


def test_incoming_trunk_call_is_timed_from_the_first_answer() -> None:
    """The dialplan answers, and then rings a group or a queue. Each caller of the fixture was connected for 5 s."""
    adapter = make_asterisk({"trunks": ["PJSIP/lab-*"]})
    calls: dict[str, list[SourceCall]] = {}
    for call in parse_rows(adapter, FIRST):
        calls.setdefault(call.call_id, []).append(call)
    merged = [[call for call in merge_call_documents(group) if call is not None] for group in calls.values()]
    found = [[(call.sip_code, call.end_ms - call.answer_ms) for call in group] for group in merged]
    assert found == [[(200, 5_000)]] * 4


def test_codec_and_releasing_party_are_taken_from_the_last_row() -> None:
    lost, answered, last = parse_rows()[:3]
    last = replace(last, codec="PCMA", released_by=ReleasedBy.CALLER)
    calls = merge_call_documents([last, lost, answered])
    assert calls == [None, None, replace(answered, codec="PCMA", released_by=ReleasedBy.CALLER)]


@pytest.mark.parametrize(
    ("channel", "unique_id", "linked_id", "is_inner"),
    [
        ("Local/2@phones-00000001;2", "1798078067.112", "1798078067.108", True),
        ("Local/2@phones-00000001;2", "pbx1-1798078067.112", "pbx1-1798078067.108", True),
        ("Local/2@phones-00000001;1", "1798078067.111", "1798078067.108", False),
        ("PJSIP/phone2-00000002", "1798078067.112", "1798078067.108", False),
        # Click-to-dial: nobody called the Local channel.
        ("Local/2@phones-00000001;2", "1798078067.112", "1798078067.111", False),
        ("Local/2@phones-00000001;2", "1798078067.112", "", False),
    ],
)
def test_inner_half_of_a_local_channel(channel: str, unique_id: str, linked_id: str, is_inner: bool) -> None:
    assert is_inner_local_channel(channel, unique_id, linked_id) == is_inner


def test_rtp_timeout_of_an_answered_call_is_recorded_as_timer_expiry() -> None:
    """Asterisk 22.10 gives such a call the cause 44, which says of an unanswered one that no channel was free."""
    columns = ["uniqueid", "src", "dst", "start", "answer", "end", "disposition", "hangupcause"]
    row = b"1798077948.30,+442079460101,1000,2026-12-24 02:05:48,%s,2026-12-24 02:05:54,%s,44"
    adapter = make_asterisk({"columns": columns})
    answered = adapter.parse(row % (b"2026-12-24 02:05:49", b"ANSWERED"))
    refused = adapter.parse(row % (b"", b"CONGESTION"))
    assert isinstance(answered, SourceCall)
    assert isinstance(refused, SourceCall)
    assert (answered.q850_cause, answered.released_by) == (102, ReleasedBy.NETWORK)
    assert refused.q850_cause == 44


def test_the_table_of_freepbx_gives_the_same_calls_as_the_file() -> None:
    header = ",".join(ASTERISK.columns).replace("start", "calldate").encode()
    talk_ms = []
    for adapter, text in ((make_asterisk({}), ROWS), (preset_adapter("freepbx@UTC"), header + b"\n" + ROWS)):
        found = [one for chunk in read_documents(adapter, io.BytesIO(text).read) for one in chunk.found]
        calls = merge_groups(adapter.parse(one.document) for one in found)
        talk_ms.append([call.answer_ms and call.end_ms - call.answer_ms for call in calls])
    assert [len(each) for each in talk_ms] == [4, 4]
    assert all(abs(file - table) <= 1000 for file, table in zip(*talk_ms, strict=True))
