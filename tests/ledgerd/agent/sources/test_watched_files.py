"""Files in watched directories are moved only after they are stored, and problems are reported."""

import asyncio
import gzip
import os
import re
import tomllib
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import pytest

from ledger.errors import ConfigError, LedgerError, StoreFull
from ledgerd.agent.program.agent_sources import adapter_for
from ledgerd.agent.sources import watched_files
from ledgerd.agent.sources.watched_files import (
    FolderSettings,
    FollowedFileSettings,
    WatchedFolder,
    parse_file_watch_settings,
)
from ledgerd.agent.sources.watches import Watches
from ledgerd.base.runtime.clock import now_ms
from ledgerd.base.runtime.spool_gap import open_gap
from ledgerd.cdr.platforms.base import Adapter, FoundDocument
from tests.kits.manual import read_page, read_section
from tests.kits.waiting import until
from tests.ledgerd.agent.sources.watch_kit import ADAPTERS, Place

CDR = b'{"call_id":"c%d","from_tag":"f","start_time":"10","end_time":"11"}'
BAD = b'{"call_id":"c","from_tag":"f","start_time":"10"}'


async def test_a_file_is_taken_when_it_has_not_changed_for_a_while(tmp_path: Path) -> None:
    place = Place(tmp_path)
    place.write("a.json", CDR % 1)
    await place.poll()
    await place.poll(1)
    assert (place.names(), place.folder.counters.waiting) == (["a.json"], 1)
    place.write("a.json", CDR % 1 + b"\n" + CDR % 2)
    await place.poll(1)
    await place.poll(1)
    assert place.desk.kept == []
    await place.poll(1)
    assert (place.names(), place.desk.kept) == (["done/a.json"], [CDR % 1, CDR % 2])
    counters = place.folder.counters
    assert (counters.done, counters.failed, counters.documents, counters.waiting) == (1, 0, 2, 0)


async def test_files_that_are_renamed_into_place_need_no_wait_and_go_oldest_first(tmp_path: Path) -> None:
    place = Place(tmp_path, settle_s=0, pattern="*.json", is_deleted=True)
    place.write("b.json", CDR % 1, mtime_s=1)
    place.write("a.json", CDR % 2, mtime_s=2)
    place.write(".c.json", CDR % 3)
    place.write("d.json.part", CDR % 4)
    (tmp_path / "link.json").symlink_to(tmp_path / "d.json.part")
    os.mkfifo(tmp_path / "pipe.json")
    await place.poll()
    assert place.desk.kept == [CDR % 1, CDR % 2]
    assert place.names() == [".c.json", "d.json.part", "link.json", "pipe.json"]


@pytest.mark.slow
async def test_many_small_files_share_their_syncs(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Each was synced alone, three times: a folder took 65 files a second."""
    place = Place(tmp_path, settle_s=0)
    for number in range(50):
        place.write(f"{number:02}.json", CDR % number)
    place.write("large.json", b"\n".join([CDR % 99] * 80_000), mtime_s=2)
    begun, synced, real_keep = asyncio.Event(), [], place.desk.keep

    async def keep(adapter: Adapter, found: Sequence[FoundDocument]) -> list[LedgerError | None]:
        faults = await real_keep(adapter, found)
        if len(place.desk.kept) == 50:
            begun.set()
        # Whoever waits for the disk here waits together with all others.
        async with asyncio.timeout(60):
            await begun.wait()
        return faults

    monkeypatch.setattr(watched_files, "sync_directory", synced.append)
    place.folder = WatchedFolder(
        place.settings, ADAPTERS["kamailio"], keep, steady_ms=lambda: 0, directory=place.positions
    )
    await place.poll()
    assert place.desk.kept[:50] == [CDR % number for number in range(50)]
    assert (len(place.desk.kept), place.folder.counters.done) == (80_050, 51)
    assert synced == [tmp_path / "done", tmp_path] * 2


async def test_failed_file_does_not_stop_others_from_moving_to_done(tmp_path: Path) -> None:
    place = Place(tmp_path, settle_s=0)
    for number in range(3):
        place.write(f"{number}.json", CDR % number)
    real_keep = place.desk.keep

    async def keep(adapter: Adapter, found: Sequence[FoundDocument]) -> list[LedgerError | None]:
        if found[0].document == CDR % 1:
            raise StoreFull("the disk is full")
        return await real_keep(adapter, found)

    place.folder = WatchedFolder(
        place.settings, ADAPTERS["kamailio"], keep, steady_ms=lambda: 0, directory=place.positions
    )
    with pytest.raises(StoreFull):
        await place.poll()
    assert place.names() == ["1.json", "done/0.json", "done/2.json"]
    assert (place.folder.counters.done, place.folder.counters.waiting) == (2, 1)


async def test_repeated_file_name_gets_a_numeric_suffix_in_done(tmp_path: Path) -> None:
    place = Place(tmp_path, settle_s=0)
    for number in range(3):
        place.write("a.json", CDR % number)
        await place.poll()
    assert place.names() == ["done/a.json", "done/a.json.1", "done/a.json.2"]
    assert (tmp_path / "done/a.json.1").read_bytes() == CDR % 1


async def test_errors_are_written_beside_the_file(tmp_path: Path) -> None:
    place = Place(tmp_path, settle_s=0)
    place.write("a.json", b"\n".join([CDR % 1, BAD, CDR % 2]))
    place.write("b.json", b"no records at all")
    await place.poll()
    assert place.names() == ["failed/a.json", "failed/a.json.reason", "failed/b.json", "failed/b.json.reason"]
    assert (place.desk.kept, place.desk.dead) == ([CDR % 1, CDR % 2], [BAD])
    reason = (tmp_path / "failed/a.json.reason").read_text().splitlines()
    assert reason[0] == "1 of 3 records are invalid and became dead letters; 2 were accepted:"
    assert "end_time" in reason[1]
    assert "the body is not valid JSON" in (tmp_path / "failed/b.json.reason").read_text()
    assert (tmp_path / "failed/a.json.reason").stat().st_mode & 0o077 == 0
    assert (place.folder.counters.failed, place.folder.counters.refused) == (2, 1)


async def test_gzip_logs_are_read_and_a_truncated_one_is_read_in_part(tmp_path: Path) -> None:
    place = Place(tmp_path, settle_s=0)
    text = b"\n".join(CDR % number for number in range(6_000))
    place.write("a.gz", gzip.compress(CDR % 1) + gzip.compress(b"\n" + CDR % 2))
    place.write("b.gz", gzip.compress(text)[:-9])
    await place.poll()
    assert place.names() == ["done/a.gz", "failed/b.gz", "failed/b.gz.reason"]
    assert place.desk.kept[:2] == [CDR % 1, CDR % 2]
    assert 3_000 < len(place.desk.kept) < 6_002
    assert "the gzip data is damaged or truncated" in (tmp_path / "failed/b.gz.reason").read_text()


async def test_unparsable_lines_in_a_later_chunk_become_dead_letters(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("ledgerd.cdr.files.document_reader.READ_BYTES", 150)
    place = Place(tmp_path, settle_s=0)
    place.write("a.json", b"\n".join([CDR % 1, CDR % 2, b"{x", b"{y", CDR % 3]))
    await place.poll()
    assert (place.desk.kept, place.desk.dead) == ([CDR % 1, CDR % 2, CDR % 3], [b"{x", b"{y"])


async def test_file_stays_in_place_while_the_disk_is_full(tmp_path: Path) -> None:
    place = Place(tmp_path, settle_s=0)
    place.write("a.json", CDR % 1)
    place.desk.failure = StoreFull("the disk is full")
    with pytest.raises(StoreFull):
        await place.poll()
    assert place.names() == ["a.json"]
    place.desk.failure = None
    await place.poll()
    assert (place.names(), place.desk.kept) == (["done/a.json"], [CDR % 1])


async def test_file_is_reread_after_a_crash_before_it_is_moved(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    place = Place(tmp_path, settle_s=0)
    place.write("a.json", CDR % 1)
    with monkeypatch.context() as patch:
        patch.setattr(watched_files, "sync_directory", lambda _: None)
        patch.setattr(Path, "rename", fail)
        with pytest.raises(OSError, match="no"):
            await place.poll()
        # While it runs, it does not read again what it could not move.
        with pytest.raises(OSError, match="no"):
            await place.poll()
    assert place.desk.kept == [CDR % 1]
    place.restart()
    await place.poll()
    assert (place.names(), place.desk.kept) == (["done/a.json"], [CDR % 1, CDR % 1])


def fail(*_: object) -> None:
    raise OSError("no")


async def test_a_file_that_changes_while_it_is_read_is_not_moved(tmp_path: Path) -> None:
    place = Place(tmp_path, settle_s=0)
    place.write("a.json", CDR % 1)
    real_keep = place.desk.keep

    async def keep(adapter: Adapter, found: Sequence[FoundDocument]) -> list[LedgerError | None]:
        place.write("a.json", CDR % 1 + b"\n" + CDR % 2, mtime_s=3)
        return await real_keep(adapter, found)

    place.folder = WatchedFolder(
        place.settings, ADAPTERS["kamailio"], keep, steady_ms=lambda: 0, directory=place.positions
    )
    await place.poll()
    assert place.names() == ["a.json"]
    place.restart()
    await place.poll()
    assert (place.names(), place.desk.kept) == (["done/a.json"], [CDR % 1, CDR % 1, CDR % 2])


@pytest.mark.parametrize("is_deleted", [False, True])
async def test_a_file_that_takes_the_place_of_one_that_is_read_is_read_as_well(
    tmp_path: Path, is_deleted: bool
) -> None:
    """Platforms use a name again, and rename what is finished."""
    place = Place(tmp_path, settle_s=0, is_deleted=is_deleted)
    place.write("a.json", CDR % 1)
    real_keep = place.desk.keep

    async def keep(adapter: Adapter, found: Sequence[FoundDocument]) -> list[LedgerError | None]:
        if not place.desk.kept:
            place.write(".next", CDR % 2, mtime_s=3)
            (tmp_path / ".next").rename(tmp_path / "a.json")
        return await real_keep(adapter, found)

    place.folder = WatchedFolder(
        place.settings, ADAPTERS["kamailio"], keep, steady_ms=lambda: 0, directory=place.positions
    )
    await place.poll()
    assert (place.names(), place.desk.kept) == (["a.json"], [CDR % 1])
    await place.poll()
    assert (place.names(), place.desk.kept) == ([] if is_deleted else ["done/a.json"], [CDR % 1, CDR % 2])


async def test_a_folder_that_cannot_be_written_is_not_read(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    place = Place(tmp_path, settle_s=0)
    place.write("a.json", CDR % 1)
    monkeypatch.setattr(os, "access", lambda *_: False)
    with pytest.raises(LedgerError, match="write permission"):
        await place.poll()
    assert place.desk.kept == []


async def test_cucm_leaves_cdrs_and_cmrs_in_one_folder(tmp_path: Path) -> None:
    fixtures = Path(__file__).parents[2] / "fixtures" / "cucm"
    for path in fixtures.iterdir():
        (tmp_path / path.name).write_bytes(path.read_bytes())
    places = [
        Place(tmp_path, source="cucm-cdr", pattern="cdr_*", settle_s=0),
        Place(tmp_path, source="cucm-cmr", pattern="cmr_*", settle_s=0),
    ]
    for place in places:
        await place.poll()
        assert place.desk.kept
        assert place.desk.dead == []
    assert places[0].names() == sorted(f"done/{path.name}" for path in fixtures.iterdir())


async def test_failing_watch_does_not_stop_other_watches(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ledgerd.agent.sources.watches.POLL_INTERVAL_S", 0.001)
    monkeypatch.setattr("ledgerd.agent.sources.watches.RETRY_S", 0.001)
    (tmp_path / "good").mkdir()
    good, gone = Place(tmp_path / "good", settle_s=0), Place(tmp_path / "gone", settle_s=0)
    watches = Watches([gone.folder, good.folder])
    watches.start()
    good.write("a.json", CDR % 1)
    await until(lambda: good.folder.counters.done and gone.folder.counters.is_failing)
    assert good.desk.kept == [CDR % 1]
    assert gone.folder.counters.error.startswith(f"{tmp_path / 'gone'}: no such directory. Create it")
    (tmp_path / "gone").mkdir()
    await until(lambda: not gone.folder.counters.is_failing)
    await watches.stop()


def test_watch_tables_are_parsed_into_folder_and_file_settings() -> None:
    table: dict[str, Any] = {"source": "freeswitch", "directory": "/var/cdr", "pattern": "*.json", "then": "delete"}
    assert parse_file_watch_settings("a", table) == FolderSettings(
        "a", "freeswitch", Path("/var/cdr"), "*.json", 5, is_deleted=True
    )
    table = {"source": "asterisk", "follow": "/var/Master.csv", "settle_s": 9, "begin": "end"}
    assert parse_file_watch_settings("b", table) == FollowedFileSettings(
        "b", "asterisk", Path("/var/Master.csv"), 9, is_from_end=True
    )


@pytest.mark.parametrize(
    ("name", "table", "words"),
    [
        ("a", {"source": "s"}, "one of directory, follow, topic, database, hep or radius"),
        (
            "a",
            {"source": "s", "directory": "d", "follow": "f"},
            "one of directory, follow, topic, database, hep or radius",
        ),
        ("a", {"directory": "d"}, "watch.a.source"),
        ("a", {"source": "s", "directory": "d", "begin": "end"}, "watch.a.begin: unknown option"),
        ("a", {"source": "s", "directory": ""}, "watch.a.directory: must be a non-empty string"),
        ("a", {"source": "s", "directory": "d", "settle_s": -1}, "0 to 86400"),
        ("a", {"source": "s", "directory": "d", "settle_s": True}, "0 to 86400"),
        ("a", {"source": "s", "directory": "d", "then": "burn"}, "move | delete"),
        ("a", {"source": "s", "follow": "d", "begin": "middle"}, "start | end"),
        ("../a", {"source": "s", "directory": "d"}, "letters, digits"),
        ("a", "text", "wrong type"),
    ],
)
def test_invalid_watch_table_is_rejected_with_the_reason(name: str, table: Any, words: str) -> None:
    with pytest.raises(ConfigError, match=words.replace("|", r"\|")):
        parse_file_watch_settings(name, table)


def test_the_document_shows_tables_that_work_and_names_every_option() -> None:
    document = "".join(read_page(page) for page in ("agent", "freeswitch", "cucm"))
    shown = [tomllib.loads(text) for text in re.findall(r"^```toml\n(.*?)^```", document, re.MULTILINE | re.DOTALL)]
    watched = [
        parse_file_watch_settings(name, table) for text in shown for name, table in text.get("watch", {}).items()
    ]
    assert len(watched) >= 5
    assert all(adapter_for(watch, ADAPTERS) for watch in watched)
    table = read_section("configuration", "Watches")
    named = re.findall(r"^\| `(\w+)` \|", table, re.MULTILINE)
    assert sorted(named) == sorted(watched_files._FOLDER_OPTIONS | watched_files._FOLLOW_OPTIONS)


def test_watch_rejects_an_unknown_or_unsuitable_platform() -> None:
    with pytest.raises(ConfigError, match="unknown platform"):
        adapter_for(FolderSettings("a", "nobody", Path()), ADAPTERS)
    with pytest.raises(ConfigError, match="cannot be followed"):
        adapter_for(FollowedFileSettings("a", "freeswitch-xml", Path()), ADAPTERS)
    assert adapter_for(FollowedFileSettings("a", "asterisk", Path()), ADAPTERS) is ADAPTERS["asterisk"]


@pytest.mark.parametrize("position", ["saved", "missing", "damaged"])
async def test_restored_spool_rereads_the_files_that_were_moved_since(tmp_path: Path, position: str) -> None:
    place = Place(tmp_path, settle_s=0, pattern="*.json")
    place.write("a.json", CDR % 1)
    await place.poll()
    file = place.positions / "w.moved.json"
    backup = file.read_bytes()
    place.write("a.json", CDR % 2)
    place.write("b.json", CDR % 3 + b"\n" + BAD)
    place.write("done/of-another-watch.xml", CDR % 4)
    await place.poll()
    file.write_bytes(backup if position == "saved" else bytes(9))
    if position == "missing":
        file.unlink()
        open_gap(place.positions.parent, now_ms())
    names, place.desk.kept = place.names(), []
    for _ in range(2):
        place.restart()
        await place.poll()
        assert sorted(place.desk.kept) == [CDR % number for number in ((2, 3) if position == "saved" else (1, 2, 3))]
    assert place.names() == names


async def test_files_that_were_moved_before_the_first_run_are_not_read(tmp_path: Path) -> None:
    (tmp_path / "done").mkdir()
    place = Place(tmp_path)
    for number in range(5):
        place.write(f"done/{number}.json", CDR % number)
    for _ in range(2):
        place.restart()
        await place.poll()
    assert place.desk.kept == []
