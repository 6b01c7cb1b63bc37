"""Every kind of source reports its state."""

import asyncio
import hashlib
import os
import socket
import struct
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from types import SimpleNamespace
from typing import Any, get_args

import pytest

from ledger.errors import StoreError, StoreFull
from ledgerd.agent.program import agent_sources
from ledgerd.agent.program.agent_sources import ConfiguredSources, SourceSettings
from ledgerd.agent.sources import hep_receiver, radius_server, source_states
from ledgerd.agent.sources.source_states import BEHIND_MS, list_former_sources, read_state
from ledgerd.agent.sources.watched_database import DatabaseWatch
from ledgerd.agent.sources.watches import SourceKind, Watch
from ledgerd.base.runtime.clock import steady_ms
from ledgerd.cdr.platforms.registry import Adapters
from tests.ledgerd.agent.sources.test_followed_table import TABLE, Table, TableFollower, TableProgress
from tests.ledgerd.base.kafka.stand_in import Cluster
from tests.ledgerd.carrier.mediation.router.test_router import Installation

TABLES: dict[str, Callable[[Path], dict[str, Any]]] = {
    "directory": lambda folder: {"source": "kamailio", "directory": str(folder)},
    "file": lambda folder: {"source": "kamailio", "follow": str(folder / "cdrs.jsonl")},
    "database": lambda _: {"database": "postgresql://ledger@127.0.0.1/calls"},
    "topic": lambda _: {"source": "kamailio", "topic": "kafka://127.0.0.1/cdrs"},
    "hep": lambda _: {"hep": "127.0.0.1:0", "senders": ["127.0.0.1"]},
    "radius": lambda folder: {"radius": "127.0.0.1:0", "clients": str(folder / ".clients")},
}


@pytest.fixture(autouse=True)
def without_servers(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    def connect(watch: Any) -> None:
        watch._tables = [TableFollower(Table(), TABLE, TableProgress(tmp_path / "state", "calls"), begin="start")]  # type: ignore[arg-type]
        watch._session = SimpleNamespace(close=lambda: None)

    monkeypatch.setattr(DatabaseWatch, "_connect", connect)
    monkeypatch.setattr(agent_sources, "make_consumer", lambda *_: Cluster(1).open())
    monkeypatch.setattr(radius_server, "WAIT_S", 0.01)


@asynccontextmanager
async def opened(kind: str, tmp_path: Path) -> AsyncIterator[Any]:
    (folder := tmp_path / "cdrs").mkdir()
    (folder / ".clients").write_text("127.0.0.1 the right secret\n")
    (folder / ".clients").chmod(0o600)
    async with Installation(tmp_path) as alpha:
        watch: Watch = ConfiguredSources({"one": TABLES[kind](folder)}, Adapters(), None).open(alpha.router, "group")[0]
        try:
            yield watch
        finally:
            await watch.close()


def test_every_kind_of_source_is_tested() -> None:
    """A new kind needs a name, and a line in ``TABLES``."""
    settings = {type(agent_sources._parse_source("one", table(Path("/cdrs")))) for table in TABLES.values()}
    assert (settings, set(TABLES)) == (set(get_args(SourceSettings)), set(get_args(SourceKind)))


@pytest.mark.parametrize("kind", TABLES)
async def test_a_source_is_current_only_while_its_reader_reaches_the_end(
    kind: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It is behind before its first reading, and if it hangs."""
    async with opened(kind, tmp_path) as watch:
        assert (read_state(watch).kind, read_state(watch).state) == (kind, "behind")
        await watch.poll()
        assert read_state(watch).state == "current"
        monkeypatch.setattr(source_states, "steady_ms", lambda: steady_ms() + BEHIND_MS)
        assert read_state(watch).state == "behind"


async def test_only_recent_invalid_requests_of_listed_clients_are_a_warning(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The source stays current."""
    head = struct.pack("!BBH", 4, 1, 26)
    body = struct.pack("!BBI", 40, 6, 2)
    request = head + hashlib.md5(head + bytes(16) + body + b"an old secret", usedforsecurity=False).digest() + body
    async with opened("radius", tmp_path) as watch:
        await watch.poll()
        for host, outcome, is_named in (("127.0.0.2", "refused", False), ("127.0.0.1", "invalid", True)):
            with socket.socket(type=socket.SOCK_DGRAM) as device:
                device.bind((host, 0))
                device.sendto(request, watch.address)
            while not getattr(watch.counters.packets, outcome):
                await watch.poll()
            state = read_state(watch)
            assert (state.state, bool(state.warning), host in state.warning) == ("current", is_named, is_named)
        monkeypatch.setattr(radius_server, "steady_ms", lambda: steady_ms() + radius_server.RECENT_MS)
        await watch.poll()
        assert read_state(watch).warning == ""
        (positions,) = await asyncio.to_thread(lambda: list(tmp_path.rglob("watch")))
        assert (list_former_sources(positions, ["one"]), list_former_sources(positions, [])) == ([], ["one"])


async def test_mirrored_calls_that_overflow_while_the_disk_is_full_are_a_gap(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Nobody can send them again by itself."""

    async def refuse(*_: object) -> None:
        raise StoreFull("the disk is full")

    async with opened("hep", tmp_path) as watch:
        await watch.poll()
        monkeypatch.setattr(hep_receiver, "CDRS_WAITING_MAX", 1)
        watch._keep = refuse
        watch._unstored = [SimpleNamespace(document=b"{}")] * 3
        with pytest.raises(StoreFull):
            await watch.poll()
        watch._unstored = []
        assert (read_state(watch).state, watch.counters.failed) == ("gap", 2)


@pytest.mark.parametrize("kind", ["directory", "file"])
@pytest.mark.parametrize("remedy", ["mount", "write locally"])
async def test_an_empty_directory_fails_only_if_it_was_a_mount_point(
    kind: str, remedy: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The source has had no calls, so that no missing file shows it."""
    folder = tmp_path / "cdrs"
    mounted: set[Path] = set()
    monkeypatch.setattr(os.path, "ismount", mounted.__contains__)
    async with opened(kind, tmp_path) as watch:
        await watch.poll()
        mounted.add(folder)
        await watch.poll()
        mounted.clear()
        for _ in range(2):
            with pytest.raises(StoreError, match="no longer mounted"):
                await watch.poll()
        if remedy == "mount":
            mounted.add(folder)
        (folder / "cdrs.jsonl").touch()
        await watch.poll()
        (folder / "cdrs.jsonl").unlink()
        await watch.poll()
        assert read_state(watch).state == "current"
