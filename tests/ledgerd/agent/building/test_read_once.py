"""The agent and its workers reuse calls that the intake has already parsed."""

import itertools
from collections.abc import Sequence
from pathlib import Path

import pytest
from msgspec.structs import replace

from ledgerd.agent.building.build_results import BuiltRecord, RejectedDocument
from ledgerd.agent.building.call_assembly import JoinTimeouts
from ledgerd.agent.building.record_builder import ChainRules, RecordBuilder
from ledgerd.agent.sources.spooler import TURN_RECORDS, IntakeResult, Spooler
from ledgerd.agent.spool import spool
from ledgerd.agent.spool.frames import Frame
from ledgerd.agent.spool.spool import ParsedDocumentCache, Spool
from ledgerd.agent.spool.writer import SpoolWriter
from ledgerd.cdr.platforms.registry import Adapters
from ledgerd.records.builder import CarrierProfile
from tests.ledgerd.agent.agent_kit import GENESIS, MEMBER, NOW_MS, RULES, SECRET
from tests.ledgerd.agent.building.kit import comparable

FIXTURES = Path(__file__).parents[2] / "fixtures"
ADAPTERS = Adapters({"mapped": {"3cx": {"preset": "3cx"}}})
LATER_MS = 1_798_000_000_000
"""All calls in the fixtures are over."""

POSTS = {
    "freeswitch": "freeswitch/a-leg.cdr.json",
    "freeswitch-xml": "freeswitch/busy.cdr.xml",
    "opensips": "opensips/cdrs.jsonl",
    "asterisk": "asterisk/Master.csv",
    "asterisk-json": "asterisk/cdr.jsonl",
    "3cx": "mapped/3cx-cdr.log",
}


def maker(adapters: Adapters | None) -> RecordBuilder:
    """Return a maker with these adapters; without any it cannot read a document."""
    return RecordBuilder(
        adapters=adapters.by_kind if adapters is not None else {},
        profile=CarrierProfile(SECRET),
        chain=ChainRules(RULES, replace(GENESIS.parameters, record_window_ms=LATER_MS)),
        member_id=MEMBER,
        times=JoinTimeouts(wait_ms={"asterisk": 0, "asterisk-json": 0}),
    )


async def taken_in(directory: Path, platform: str, body: bytes) -> Spool:
    """Return a spool with the documents of a post."""
    spool = Spool(directory, reserve_bytes=0)
    writer = SpoolWriter(spool, lambda: NOW_MS)

    async def add_dead_letters(_: int, dead: Sequence[tuple[bytes, str]]) -> None:
        pytest.fail(f"refused: {dead[0][1]}")

    intake = Spooler(writer, add_dead_letters=add_dead_letters, has_room=lambda: True, where=directory)
    results: list[IntakeResult | Exception] = []
    intake.post(ADAPTERS.by_name[platform], body, results.append)
    await intake.close()
    await writer.close()
    return spool


def frames_of(spool: Spool) -> list[Frame]:
    return spool.read(spool.cursor, count_max=10_000).frames


@pytest.mark.parametrize("platform", POSTS)
async def test_a_document_is_read_once(tmp_path: Path, platform: str) -> None:
    spool = await taken_in(tmp_path, platform, (FIXTURES / POSTS[platform]).read_bytes())
    made = maker(None).build_all(frames_of(spool), LATER_MS)
    assert {type(outcome) for outcome in made} == {BuiltRecord}
    # Nobody has read these: the spool gives what was read along once, and a start knows nothing of it.
    again = frames_of(spool)
    assert {type(outcome) for outcome in maker(None).build_all(again, LATER_MS)} == {RejectedDocument}
    spool.close()
    spool = Spool(tmp_path, reserve_bytes=0)
    assert frames_of(spool) == again
    spool.close()
    read_anew = maker(ADAPTERS).build_all(again, LATER_MS)
    assert [comparable(outcome) for outcome in read_anew] == [comparable(outcome) for outcome in made]


async def test_a_long_post_is_read_once(tmp_path: Path) -> None:
    """It is taken in another way than one of a few documents."""
    event = (FIXTURES / "opensips/cdrs.jsonl").read_bytes().splitlines()[0]
    count = 2 * TURN_RECORDS
    spool = await taken_in(tmp_path, "opensips", b"[%b]" % b",".join([event] * count))
    found = frames_of(spool)
    spool.close()
    assert len(found) == count
    assert all(frame.reading for frame in found)


def frame(number: int, reading: bytes = b"") -> Frame:
    return Frame(number, NOW_MS, 1, b"document", reading)


def test_parsed_document_cache_stops_adding_at_its_size_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    """What has no place any more is read again; what was kept before stays."""
    monkeypatch.setattr(spool, "READINGS_BYTES_MAX", 1000)
    kept = ParsedDocumentCache()
    for first in itertools.count(1):
        kept.add(first, {0: b"%d" % first * 10})
        if not kept.take([frame(first)])[0].reading:
            pytest.fail("there is room for what is taken at once")
        if first == 200:
            break
    for first in range(1, 201):
        kept.add(first, {0: b"x" * 100})
    found = kept.take([frame(number) for number in range(1, 201)])
    count = sum(1 for one in found if one.reading)
    assert 1 <= count <= 10
    assert found == [frame(number, b"x" * 100 if number <= count else b"") for number in range(1, 201)]
    kept.add(300, {1: b"y"})
    assert kept.take([frame(300), frame(301)]) == [frame(300), frame(301, b"y")]


def test_failed_spool_write_leaves_no_cached_parse_results(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Its numbers are given to other documents."""
    spool = Spool(tmp_path, reserve_bytes=0)

    def refuse(_: int) -> None:
        raise OSError(5, "Input/output error")

    with monkeypatch.context() as patch:
        patch.setattr("os.fdatasync", refuse)
        with pytest.raises(Exception, match="Input/output error"):
            spool.append([(1, b"a")], time_ms=1, readings={0: b"of a"})
    spool.append([(1, b"b")], time_ms=1)
    assert frames_of(spool) == [Frame(1, 1, 1, b"b")]
    spool.close()
