"""Every row of a growing file is read, despite rotation and restarts."""

import asyncio
import dataclasses
import json
import os
import shutil
import tempfile
from collections.abc import Mapping, Sequence
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from ledger.errors import LedgerError, StoreError, StoreFull
from ledgerd.agent.sources import followed_file
from ledgerd.agent.sources.followed_file import FileFollower
from ledgerd.agent.sources.watched_files import FollowedFileSettings
from ledgerd.cdr.platforms.base import Adapter, FoundDocument
from ledgerd.cdr.platforms.registry import Adapters
from tests.ledgerd.cdr.documents import split_documents

ADAPTERS = Adapters().by_name


class Log:
    """Master.csv, whoever writes and rotates it, and what follows it."""

    def __init__(
        self,
        directory: Path,
        source: str = "asterisk",
        *,
        is_from_end: bool = False,
        adapters: Mapping[str, Adapter] = ADAPTERS,
    ) -> None:
        self.directory = directory
        self.file = directory / "Master.csv"
        self.adapter = adapters[source]
        self.kept: list[bytes] = []
        self.failure: Exception | None = None
        self.now_ms = 0
        self.time_s = 1_000
        self.rotations = 0
        self.settings = FollowedFileSettings("log", source, self.file, 2, is_from_end)
        self.follower = self._made()

    def _made(self) -> FileFollower:
        return FileFollower(
            self.settings,
            self.adapter,
            self._keep,
            steady_ms=lambda: self.now_ms,
            directory=self.directory / "state",
        )

    async def _keep(self, _adapter: Adapter, found: Sequence[FoundDocument]) -> list[LedgerError | None]:
        if self.failure is not None:
            raise self.failure
        self.kept += [one.document for one in found if one.fault is None]
        return [one.fault for one in found]

    async def restart(self) -> None:
        await self.follower.close()
        self.follower = self._made()

    def write(self, data: bytes) -> None:
        self.time_s += 1
        with self.file.open("ab") as file:
            file.write(data)
        os.utime(self.file, (self.time_s, self.time_s))

    def rotate(self, *, is_copy: bool = False) -> None:
        self.rotations += 1
        place = self.directory / f"Master.csv.{self.rotations}"
        if is_copy:
            shutil.copy2(self.file, place)
            os.truncate(self.file, 0)
            self.time_s += 1
            os.utime(self.file, (self.time_s, self.time_s))
        else:
            self.file.rename(place)

    async def poll(self, times: int = 1) -> None:
        for _ in range(times):
            await self.follower.poll()

    async def settle(self) -> None:
        for _ in range(40):
            self.now_ms += 1000
            await self.follower.poll()


def test_rows_are_taken_when_their_line_ends(tmp_path: Path) -> None:
    log = Log(tmp_path)

    async def run() -> None:
        await log.poll()
        log.write(b"a,1\nb,")
        await log.poll()
        assert (log.kept, log.follower.counters.waiting) == ([b"a,1"], 2)
        log.write(b"2\n")
        await log.poll()
        assert (log.kept, log.follower.counters.waiting) == ([b"a,1", b"b,2"], 0)
        await log.restart()
        log.write(b'"c\n",3\n')
        await log.poll(3)
        assert log.kept == [b"a,1", b"b,2", b'"c\n",3']
        assert (log.follower.counters.documents, log.follower.counters.refused) == (1, 0)

    asyncio.run(run())


@pytest.mark.parametrize("is_copy", [False, True])
@pytest.mark.parametrize("restarts", [False, True])
def test_a_rotated_file_is_read_to_its_end_first(tmp_path: Path, *, is_copy: bool, restarts: bool) -> None:
    log = Log(tmp_path)

    async def run() -> None:
        log.write(b"a\n")
        await log.poll()
        log.write(b"b\nc")
        log.rotate(is_copy=is_copy)
        if restarts:
            await log.restart()
        log.write(b"d,longer than what stood here before\n")
        log.rotate()
        log.write(b"e\n")
        await log.settle()
        assert log.kept == [b"a", b"b", b"c", b"d,longer than what stood here before", b"e"]
        assert log.follower.counters.failed == 0

    asyncio.run(run())


@pytest.mark.parametrize("restarts", [False, True])
def test_files_created_and_rotated_between_polls_are_read_in_order(tmp_path: Path, *, restarts: bool) -> None:
    """The agent was killed, or slow: it had noted that there is no file yet, and finds two generations of one."""
    log = Log(tmp_path)

    async def run() -> None:
        log.write(b"before the very first look\n")
        log.rotate()
        await log.poll()
        assert log.kept == []
        noted = tmp_path / "state" / "log.json"
        os.utime(noted, (log.time_s + 1, log.time_s + 1))
        if restarts:
            await log.restart()
        log.write(b"a\n")
        log.rotate()
        log.write(b"b\n")
        log.rotate()
        log.write(b"c\n")
        await log.settle()
        assert log.kept == [b"a", b"b", b"c"]
        assert (log.follower.counters.failed, log.follower.counters.done) == (0, 2)

    asyncio.run(run())


def test_late_writes_to_a_rotated_file_are_read(tmp_path: Path) -> None:
    log = Log(tmp_path)

    async def run() -> None:
        log.write(b"a\n")
        await log.poll()
        log.rotate()
        rotated = tmp_path / "Master.csv.1"
        for text in (b"b", b"c\n"):
            await log.poll()
            with rotated.open("ab") as file:
                file.write(text)
            log.now_ms += 1_900
        log.write(b"d\n")
        await log.settle()
        assert log.kept == [b"a", b"bc", b"d"]

    asyncio.run(run())


def test_file_that_cannot_be_decompressed_is_reported(tmp_path: Path) -> None:
    log = Log(tmp_path)

    async def run() -> None:
        log.write(b"a\n")
        await log.poll()
        await log.restart()
        log.write(b"b\n")
        log.rotate()
        (tmp_path / "Master.csv.1").rename(tmp_path / "Master.csv.1.gz")
        with pytest.raises(StoreError, match="the file is gone, and was not read to its end"):
            await log.poll()
        assert log.follower.counters.failed == 0
        log.write(b"c\n")
        await log.settle()
        assert (log.kept, log.follower.counters.failed) == ([b"a", b"c"], 1)

    asyncio.run(run())


def test_first_poll_can_skip_existing_rows(tmp_path: Path) -> None:
    log = Log(tmp_path, is_from_end=True)

    async def run() -> None:
        log.write(b"old\nha")
        await log.poll()
        log.write(b"lf\n")
        await log.restart()
        await log.poll()
        assert log.kept == [b"half"]

    asyncio.run(run())


@pytest.mark.parametrize("is_moved", [False, True])
def test_new_watch_path_starts_at_the_end_unless_the_file_was_moved(tmp_path: Path, *, is_moved: bool) -> None:
    """Its old calls were taken in although it was to begin at the end, and the first file was said to be lost."""
    log = Log(tmp_path, is_from_end=True)

    async def run() -> None:
        await log.poll()
        log.write(b"a\n")
        await log.poll()
        log.write(b"b\n")
        other = tmp_path / "ledger.csv"
        if is_moved:
            log.file.rename(other)
        else:
            other.write_bytes(b"old\n")
        log.file = other
        log.settings = dataclasses.replace(log.settings, file=other)
        await log.restart()
        await log.poll()
        log.write(b"new\n")
        await log.poll(2)
        assert log.kept == ([b"a", b"b", b"new"] if is_moved else [b"a", b"new"])
        assert log.follower.counters.failed == 0

    asyncio.run(run())


def test_file_created_later_is_read_from_the_start(tmp_path: Path) -> None:
    log = Log(tmp_path, is_from_end=True)

    async def run() -> None:
        await log.poll()
        await log.restart()
        log.write(b"a\n")
        await log.poll()
        assert log.kept == [b"a"]

    asyncio.run(run())


def test_data_refused_by_the_disk_is_read_again(tmp_path: Path) -> None:
    log = Log(tmp_path)

    async def run() -> None:
        log.write(b"a\n")
        log.failure = StoreFull("the disk is full")
        with pytest.raises(StoreFull):
            await log.poll()
        log.failure = None
        await log.poll()
        assert log.kept == [b"a"]

    asyncio.run(run())


def test_rows_are_reread_after_a_crash_before_the_offset_is_saved(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Rows come twice then, never not at all, and the ledger counts a call once."""
    log = Log(tmp_path)

    def crash(*_: object) -> None:
        raise KeyboardInterrupt

    async def run() -> None:
        log.write(b"a\n")
        await log.poll()
        log.write(b"b\n")
        monkeypatch.setattr(FileFollower, "_save_offset", crash)
        with pytest.raises(KeyboardInterrupt):
            await log.poll()
        monkeypatch.undo()
        await log.restart()
        log.write(b"c\n")
        await log.poll()
        assert log.kept == [b"a", b"b", b"b", b"c"]

    asyncio.run(run())


@pytest.mark.parametrize("state", [b"", b"not JSON", b'{"inode":1}'])
def test_a_lost_offset_reads_the_file_from_its_begin(tmp_path: Path, state: bytes) -> None:
    log = Log(tmp_path)

    async def run() -> None:
        log.write(b"a\n")
        await log.poll()
        (tmp_path / "state" / "log.json").write_bytes(state)
        await log.restart()
        log.write(b"b\n")
        await log.poll()
        assert log.kept == [b"a", b"a", b"b"]

    asyncio.run(run())


def test_header_still_applies_to_rows_read_after_a_restart(tmp_path: Path) -> None:
    path = Path(__file__).parents[2] / "fixtures/cucm/cdr_StandAloneCluster_01_202611211506_17"
    lines = path.read_bytes().splitlines(keepends=True)
    log = Log(tmp_path, "cucm-cdr")

    async def run() -> None:
        log.write(b"".join(lines[:3]))
        await log.poll()
        await log.restart()
        log.write(lines[2])
        await log.poll()
        assert len(log.kept) == 2
        assert log.kept[0] == log.kept[1]

    asyncio.run(run())


@pytest.mark.parametrize(
    ("source", "file"),
    [
        ("asterisk", "asterisk/Master.csv"),
        ("asterisk-json", "asterisk/cdr.jsonl"),
        ("cucm-cdr", "cucm/cdr_StandAloneCluster_01_202611211506_17"),
        ("opensips", "opensips/events.jsonl"),
        ("3cx", "mapped/3cx-cdr.log"),
    ],
)
@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_a_followed_file_has_the_documents_of_a_post(tmp_path: Path, source: str, file: str, encoding: str) -> None:
    """Also one that grows by a few bytes, in any encoding."""
    adapters = Adapters({"mapped": {"3cx": {"preset": "3cx"}}}).by_name
    data = (Path(__file__).parents[2] / "fixtures" / file).read_bytes()
    log = Log(tmp_path, source, adapters=adapters)

    async def run() -> None:
        written = data.decode().encode(encoding)
        for at in range(0, len(written), 777):
            log.write(written[at : at + 777])
            await log.poll()
        await log.poll()
        assert log.kept == split_documents(adapters[source], data)[0]
        assert log.follower.counters.waiting == 0

    asyncio.run(run())


def test_multi_row_header_written_line_by_line_loses_no_call(tmp_path: Path) -> None:
    """What was left of the head was taken for all of it: the first calls went with it."""
    mapping = tmp_path / "sheet.toml"
    mapping.write_text(
        'skip_lines = 1\n[call]\ncall_id = "id"\nsetup = { column = "at", time = "epoch" }\nduration = "secs"'
    )
    log = Log(tmp_path, "sheet", adapters=Adapters({"mapped": {"sheet": {"file": str(mapping)}}}).by_name)

    async def run() -> None:
        for line in (b"id,at,secs\n", b",,\n", b"text,time,number\n", b"a,10,1\nb,10,1\n", b"c,10,1\n"):
            log.write(line)
            await log.poll()
        assert [json.loads(document)[1]["id"] for document in log.kept] == ["a", "b", "c"]

    asyncio.run(run())


def test_a_byte_order_mark_costs_no_line_of_json(tmp_path: Path) -> None:
    log = Log(tmp_path, "kamailio")
    cdr = b'{"call_id":"%d","from_tag":"f","start_time":"10","end_time":"11"}'

    async def run() -> None:
        log.write(b"\xef\xbb\xbf" + cdr % 1 + b"\n" + cdr % 2 + b"\n")
        await log.poll()
        assert log.kept == [cdr % 1, cdr % 2]

    asyncio.run(run())


def test_rows_longer_than_a_chunk(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(followed_file, "CHUNK_BYTES", 4)
    log = Log(tmp_path)

    async def run() -> None:
        log.write(b"abcdefgh\nij\nk\n")
        await log.poll(3)
        assert log.kept == [b"abcdefgh", b"ij", b"k"]

    asyncio.run(run())


OPERATIONS = st.lists(st.sampled_from(["row", "part", "rename", "copy", "restart", "look", "wait"]), max_size=25)


@pytest.mark.slow
@settings(max_examples=25, deadline=None)
@given(OPERATIONS)
def test_every_row_is_read_in_order(operations: list[str]) -> None:
    """Whatever happens in whatever order: each row is there once, as its writer has ended it."""
    with tempfile.TemporaryDirectory() as directory:
        log = Log(Path(directory))
        written: list[bytes] = []
        is_open = False

        async def part() -> None:
            nonlocal is_open
            is_new = not log.file.exists() or log.file.stat().st_size == 0
            text = b"row %d;" % len(written)
            if is_open:
                written[-1] += text
            else:
                written.append(text)
            log.write(text)
            is_open = True
            if is_new:
                # An empty file that fills and is cut again between two looks cannot be told from one that stayed empty.
                await log.poll()

        async def run() -> None:
            nonlocal is_open
            for operation in operations:
                if operation in {"row", "part"}:
                    await part()
                    if operation == "row":
                        log.write(b"\n")
                        is_open = False
                elif operation in {"rename", "copy"} and log.file.exists() and log.file.stat().st_size:
                    log.rotate(is_copy=operation == "copy")
                    is_open = False
                elif operation == "restart":
                    await log.restart()
                elif operation == "look":
                    await log.poll()
                elif operation == "wait":
                    log.now_ms += 3_000
            log.write(b"\nlast\n" if is_open else b"last\n")
            await log.settle()
            await log.follower.close()

        asyncio.run(run())
        assert log.kept == [*written, b"last"]


@pytest.mark.parametrize(
    ("damaged", "deleted", "rows"),
    [(["log"], [], "bc"), ([], ["log"], "bc"), (["log.start"], [], "c"), (["log", "log.start"], [], "abc")],
)
async def test_a_lost_position_skips_no_row(tmp_path: Path, damaged: list[str], deleted: list[str], rows: str) -> None:
    log = Log(tmp_path, is_from_end=True)
    log.write(b"a,1\n")
    await log.poll()
    log.write(b"b,1\n")
    await log.poll()
    log.write(b"c,1\n")
    for name in damaged:
        (tmp_path / "state" / f"{name}.json").write_bytes(bytes(50))
    for name in deleted:
        (tmp_path / "state" / f"{name}.json").unlink()
    log.kept.clear()
    await log.restart()
    await log.settle()
    await log.follower.close()
    assert log.kept == [f"{row},1".encode() for row in rows]
