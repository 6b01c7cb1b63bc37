"""Dead letters: none is lost, each is there once, and people and the agent may work on them at the same time."""

import asyncio
import errno
import os
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ledger.errors import ConfigError, StoreFull
from ledger.util.time_units import DAY_MS
from ledgerd.agent import dead_letter_handler
from ledgerd.agent.dead_letter_handler import DeadLetterHandler
from ledgerd.agent.dead_letters.queue import (
    DeadLetter,
    DeadLetterQueue,
    QueueEvent,
    Retry,
    dead_letter_event,
    letter_to_json,
)
from ledgerd.agent.spool.spool import Spool
from ledgerd.agent.spool.writer import SpoolWriter
from ledgerd.cdr.platforms.base import DocumentKind
from ledgerd.cdr.platforms.kamailio.adapter import KamailioAdapter
from ledgerd.records.partners.call_routes import CallRoute, RoutingSlip, encode_slip

KIND = DocumentKind.FREESWITCH_JSON


def letter(data: bytes, time_ms: int = 1) -> QueueEvent:
    return dead_letter_event(data, kind=KIND, stage="intake", reason="because", time_ms=time_ms)


def lines_of(path: Path) -> list[bytes]:
    return (path / "dead" / "letters.jsonl").read_bytes().splitlines()


@given(st.binary(max_size=200))
def test_a_record_comes_out_as_it_was(data: bytes) -> None:
    assert letter(data).data == data
    shown = letter_to_json(letter(data))
    assert (shown["id"], shown["kind"]) == (letter(data).id, "freeswitch-json")


def test_duplicate_document_adds_no_second_dead_letter(tmp_path: Path) -> None:
    letters = DeadLetterQueue(tmp_path)
    assert letters.add([letter(b"a"), letter(b"b"), letter(b"a", 2)]) == 2
    assert letters.add([letter(b"b", 3), letter(b"c")]) == 1
    assert [one.data for one in DeadLetterQueue(tmp_path)] == [b"a", b"b", b"c"]
    assert len(letters) == 3


def test_two_queues_on_one_file_see_each_others_changes(tmp_path: Path) -> None:
    agent, person = DeadLetterQueue(tmp_path), DeadLetterQueue(tmp_path)
    agent.add([letter(b"a"), letter(b"b"), letter(b"c")])
    person.refresh()
    person.add([QueueEvent("retry", letter(b"a").id, 2), QueueEvent("retry", letter(b"b").id, 2, document="mended")])
    person.add([QueueEvent("dropped", letter(b"c").id, 3)])
    agent.refresh()
    wanted = [(letter(b"a").id, KIND, b"a"), (letter(b"b").id, KIND, b"mended")]
    assert [(one.id, one.kind, one.document) for one in agent.retries()] == wanted
    agent.add([QueueEvent("retried", letter(b"a").id, 4)])
    person.refresh()
    assert [one.data for one in person] == [b"b"]


def test_refresh_drops_truncated_entries_and_reads_later_ones(tmp_path: Path) -> None:
    """Whole lines of a group that the disk refused in the end may have been seen."""
    agent, person = DeadLetterQueue(tmp_path), DeadLetterQueue(tmp_path)
    agent.add([letter(b"a")])
    size = (tmp_path / "dead" / "letters.jsonl").stat().st_size
    agent.add([letter(b"b"), letter(b"c")])
    person.refresh()
    os.truncate(tmp_path / "dead" / "letters.jsonl", size)
    person.refresh()
    assert ([one.data for one in person], person.unreadable) == ([b"a"], 0)
    DeadLetterQueue(tmp_path).add([letter(b"d")])
    person.refresh()
    assert [one.data for one in person] == [b"a", b"d"]


def test_letter_is_reopened_when_its_retry_fails(tmp_path: Path) -> None:
    letters = DeadLetterQueue(tmp_path)
    letters.add([letter(b"a")])
    letters.add([QueueEvent("retry", letter(b"a").id, 2)])
    assert letters.is_retry_wanted(letter(b"a").id)
    letters.add([letter(b"a", 3)])
    assert (letters.retries(), [one.time_ms for one in letters]) == ([], [3])


async def test_letter_refused_again_before_its_retry_is_recorded_is_kept(tmp_path: Path) -> None:
    """The making of records is as fast as the note that a letter is back in the spool."""
    letters = DeadLetterQueue(tmp_path)
    document = b'{"call_id":"1","from_tag":"1","start_time":"1","end_time":"2","sip_code":"200"}'
    dead = DeadLetter(document, DocumentKind.KAMAILIO, "building", "the rules refuse it")

    class Writer:
        refuses = True
        spooled = 0

        async def append(self, _documents: object) -> None:
            self.spooled += 1
            if self.refuses:
                await asyncio.to_thread(desk.add_dead_letters, [dead])

    writer: Any = Writer()
    desk = DeadLetterHandler(letters, writer.append, {DocumentKind.KAMAILIO: KamailioAdapter()}, lambda: 1)
    desk.add_dead_letters([dead])

    async def send_again() -> list[str]:
        letters.add([QueueEvent("retry", letter(document).id, 2)])
        await desk._retry(letters.retries())
        return [one.reason for one in DeadLetterQueue(tmp_path)]

    assert await send_again() == ["the rules refuse it"]
    assert (letters.retries(), writer.spooled) == ([], 1)
    writer.refuses = False
    assert await send_again() == []
    assert writer.spooled == 2
    desk.close()


async def test_retrying_many_letters_takes_as_many_syncs_as_retrying_one(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    syncs = list[int]()
    monkeypatch.setattr(os, "fsync", syncs.append)
    monkeypatch.setattr(os, "fdatasync", syncs.append)
    letters, spool = DeadLetterQueue(tmp_path), Spool(tmp_path)
    writer = SpoolWriter(spool, lambda: 1)
    desk = DeadLetterHandler(letters, writer.append, {DocumentKind.KAMAILIO: KamailioAdapter()}, lambda: 1)
    template = b'{"call_id":"%d","from_tag":"1","start_time":"1","end_time":"2","sip_code":"200"}'

    async def syncs_for(documents: list[bytes]) -> int:
        desk.add_dead_letters([DeadLetter(one, DocumentKind.KAMAILIO, "building", "because") for one in documents])
        letters.add([QueueEvent("retry", letter(one).id, 2) for one in documents])
        syncs.clear()
        await desk._retry(letters.retries())
        return len(syncs)

    assert await syncs_for([template % 0]) == await syncs_for([template % number for number in range(1, 31)])
    assert (len(letters), spool.end.sequence) == (0, 32)
    await writer.close()
    desk.close()
    spool.close()


def test_retry_by_reason_marks_each_matching_letter_once(tmp_path: Path) -> None:
    letters = DeadLetterQueue(tmp_path)
    letters.add([letter(b"a"), dead_letter_event(b"b", kind=KIND, stage="delivery", reason="rules: x", time_ms=1)])
    for _ in range(2):
        letters.retry_by_reason(("rules: ",), 2)
        assert [one.document for one in letters.retries()] == [b"b"]
    assert len(lines_of(tmp_path)) == 3


def test_starting_agent_drops_settled_entries(tmp_path: Path) -> None:
    agent, person = DeadLetterQueue(tmp_path), DeadLetterQueue(tmp_path)
    agent.add([letter(b"a"), letter(b"b"), letter(b"c")])
    agent.add([QueueEvent("dropped", letter(b"a").id, 2), QueueEvent("retry", letter(b"c").id, 2)])
    agent.compact()
    assert len(lines_of(tmp_path)) == 3
    for letters in (agent, person, DeadLetterQueue(tmp_path)):
        letters.refresh()
        assert [one.data for one in letters] == [b"b", b"c"]
        assert [(one.id, one.kind, one.document) for one in letters.retries()] == [(letter(b"c").id, KIND, b"c")]


def test_a_line_that_a_crash_left_half_written_harms_nothing(tmp_path: Path) -> None:
    letters = DeadLetterQueue(tmp_path)
    letters.add([letter(b"a")])
    with (tmp_path / "dead" / "letters.jsonl").open("ab") as file:
        file.write(b'{"event":"dead","id":"12')
    letters = DeadLetterQueue(tmp_path)
    letters.add([letter(b"b")])
    again = DeadLetterQueue(tmp_path)
    assert ([one.data for one in again], again.unreadable) == ([b"a", b"b"], 1)


@pytest.mark.parametrize("call", ["pwrite", "fsync"])
def test_a_full_disk_leaves_the_file_as_it_was(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, call: str) -> None:
    letters = DeadLetterQueue(tmp_path)
    letters.add([letter(b"a")])
    before = lines_of(tmp_path)

    def fail(*_: object) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    with monkeypatch.context() as patch:
        patch.setattr(os, call, fail)
        with pytest.raises(StoreFull):
            letters.add([letter(b"b")])
        if call == "fsync":
            with pytest.raises(StoreFull):
                letters.compact()
    assert lines_of(tmp_path) == before
    assert letters.add([letter(b"b")]) == 1


def test_dead_letter_without_a_kind_defaults_to_kamailio(tmp_path: Path) -> None:
    DeadLetterQueue(tmp_path).close()
    line = b'{"event":"dead","id":"12ab","time_ms":1,"stage":"intake","reason":"because","document":"{}"}\n'
    (tmp_path / "dead" / "letters.jsonl").write_bytes(line)
    assert letter_to_json(DeadLetterQueue(tmp_path).get("12ab"))["kind"] == "kamailio"


def test_unknown_dead_letter_id_is_named_in_the_error(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match="12ab: no such dead letter"):
        DeadLetterQueue(tmp_path).get("12ab")


@pytest.mark.parametrize(("count", "size", "batches"), [(0, 1, []), (600, 300, [250, 250, 100]), (20, 2**20, [16, 4])])
def test_retries_are_batched_by_number_and_size(count: int, size: int, batches: list[int]) -> None:
    retries = [Retry(str(number), DocumentKind.KAMAILIO, bytes(size), number) for number in range(count)]
    found = list(dead_letter_handler._in_batches(retries))
    assert ([len(batch) for batch in found], [retry for batch in found for retry in batch]) == (batches, retries)


def test_closed_letters_of_a_chain_leave_their_sums_and_nothing_else(tmp_path: Path) -> None:
    def delivered(seconds: int) -> QueueEvent:
        slip = RoutingSlip((CallRoute("beta", trunk="secret"),), 3 * DAY_MS + seconds, seconds, ("beta",))
        return dead_letter_event(
            b"%d" % seconds, stage="building", reason="", time_ms=1, kind=1, slip=encode_slip(slip)
        )

    retried, dropped, erased, moved = all_letters = [delivered(seconds) for seconds in (1, 20, 300, 4_000)]
    with closing(DeadLetterQueue(tmp_path)) as letters, closing(DeadLetterQueue(tmp_path / "other")) as other:
        letters.add(all_letters)
        letters.add([QueueEvent("retried", retried.id, 5)])
        for _ in range(2):
            letters.add([QueueEvent("dropped", dropped.id, 6)])
        letters.erase([erased.id], 7)
        letters.move_to(other, [moved.id], 8)
        letters.compact()
    with closing(DeadLetterQueue(tmp_path)) as letters:
        assert sorted(letters.closed_calls()) == [
            (3, "dropped", "beta", "", 2, 320, 7),
            (3, "erased_letter", "beta", "", 1, 300, 7),
            (3, "retried", "beta", "", 2, 4_001, 8),
        ]
    assert [b"secret" in line or b"document" in line for line in lines_of(tmp_path)] == [False] * 3
