"""The agent follows growing tables on real PostgreSQL and MariaDB servers, despite failures."""

import asyncio
import json
import random
import signal
import time
from collections.abc import Iterator, Sequence
from contextlib import chdir, closing, suppress
from dataclasses import asdict
from datetime import datetime, timedelta
from pathlib import Path
from typing import Any

import pytest
from typer.testing import CliRunner

from ledger.errors import ConfigError, LedgerError, StoreFull
from ledgerd.agent.dead_letters.queue import DeadLetterQueue
from ledgerd.agent.sources import followed_table, table_reconciliation, watched_database
from ledgerd.agent.sources.spooler import find_fault
from ledgerd.agent.sources.watched_database import DatabaseWatch, parse_database_settings
from ledgerd.cdr.databases import call_table
from ledgerd.cdr.databases.address import parse_database_address
from ledgerd.cdr.databases.session import DatabaseFailed, Row, Session
from ledgerd.cdr.files.database_cdrs import preview_database
from ledgerd.cdr.joining import merge_call, merge_groups
from ledgerd.cdr.platforms.base import Adapter, FoundDocument
from ledgerd.cdr.platforms.parsed_calls import PartRole, Source, SourceCall, SourcePart
from ledgerd.cdr.platforms.registry import Adapters
from ledgerd.cdr.redundant_figures import DISAGREE
from ledgerd.cli import ledgerctl
from tests.integration.agent.agent_kit import AgentProcess, FakeNode, configure, serving
from tests.integration.database_kit import (
    PASSWORD,
    USER,
    MariaDB,
    PostgreSQL,
    Server,
    find_program,
    missing_programs,
    pooling,
)
from tests.integration.platform_tables import (
    _AUTO,
    _SERIAL,
    ANSWER_S,
    CALLEE,
    CALLER,
    DAY,
    TABLES,
    VIENNA,
    PlatformTable,
    _cdr,
    _kamailio,
    local,
)
from tests.kits.waiting import until
from tests.ledgerd.agent.agent_kit import World, record_key

ADAPTERS = Adapters().by_name

pytestmark = pytest.mark.xdist_group("databases")


@pytest.fixture(scope="module")
def servers() -> Iterator[dict[str, Server]]:
    """The servers that are installed, by the kind of their addresses; started when a test first needs one."""
    running: dict[str, Server] = {}
    yield running
    for server in running.values():
        server.close()


def server_of(kind: type[Server], servers: dict[str, Server]) -> Server:
    """Return a running server, or skip the test."""
    if missing := missing_programs(kind):
        pytest.skip(f"not installed: {missing}; ./scripts/test --system installs it")
    if kind.kind not in servers:
        servers[kind.kind] = kind()
        servers[kind.kind].start()
        servers[kind.kind].add_reader()
    return servers[kind.kind]


def calls_of(sources: list[Source]) -> list[SourceCall]:
    """Return the calls; one that came in two parts is put together."""
    parts = {one.role: one for one in sources if isinstance(one, SourcePart)}
    merged = [merge_call(parts[PartRole.BEGIN], parts[PartRole.END])] if parts else []
    return merged + list(merge_groups(one for one in sources if isinstance(one, SourceCall)))


@pytest.mark.parametrize("table", TABLES, ids=lambda table: table.name)
def test_tables_of_platforms_are_recognised(table: PlatformTable, servers: dict[str, Server]) -> None:
    """Each has the same answered call: who called whom, and when, to the second and whatever the time zone."""
    server = server_of(PostgreSQL if table.is_postgresql else MariaDB, servers)
    server.make_database(table.name, *table.sql)
    options = {"timezone": table.timezone} if table.timezone else {}
    address = parse_database_address(server.address(table.name, **options), where="--from")
    found = preview_database(address, ADAPTERS)
    assert found.platform == table.platform
    assert {each.adapter.name.partition("@")[0] for each in found.documents} == {table.source}
    documents = [(each.adapter, one) for each in found.documents for one in each.found]
    assert [one.fault for _, one in documents if one.fault] == []
    calls = calls_of([adapter.parse(one.document) for adapter, one in documents])
    (answered,) = (call for call in calls if call.answer_ms)
    assert len(calls) == (1 if table.platform in {"Kamailio", "OpenSIPS"} else 2)
    assert [note for note in answered.notes if note.startswith(DISAGREE)] == []
    assert (answered.answer_ms // 1000, round(answered.end_ms / 1000)) == (ANSWER_S, ANSWER_S + 61)
    assert (CALLER in answered.caller, CALLEE in answered.callee, answered.sip_code) == (True, True, 200)


class Reader:
    """What an agent does with a database, and what it has stored."""

    def __init__(self, server: Server, database: str, directory: Path, **options: str) -> None:
        address = str(parse_database_address(server.address(database, **options), where="test"))
        self._settings = parse_database_settings(
            "db", {"database": address} | ({"source": "pbx"} if "table" in options else {})
        )
        self._directory = directory
        self.stored: list[str] = []
        """The Call-ID of each document, in the order in which they came."""
        self.failure: Exception | None = None
        self.watch = self._made()

    def _made(self) -> DatabaseWatch:
        return DatabaseWatch(self._settings, OWN, self._keep, directory=self._directory)

    async def _keep(self, adapter: Adapter, found: Sequence[FoundDocument]) -> list[LedgerError | None]:
        if self.failure is not None:
            raise self.failure
        faults = [find_fault(adapter, one.document) for one in found]
        for one in (one for one, fault in zip(found, faults, strict=True) if fault is None):
            source = adapter.parse(one.document)
            of_call = source.call if isinstance(source, SourcePart) else source
            assert of_call is not None
            is_sip = isinstance(source, SourcePart) or adapter.name == "kamailio-acc"
            self.stored.append(f"{of_call.call_id} {of_call.sip_code}" if is_sip else of_call.call_id)
        return faults

    async def restart(self) -> None:
        await self.watch.close()
        self.watch = self._made()

    async def read(self) -> list[str]:
        """Read until nothing is left; return the calls that are new."""
        before, count = len(self.stored), -1
        while count < len(self.stored):
            count = len(self.stored)
            while await self.watch.poll():
                pass
        return sorted(self.stored[before:])


FIXTURE = Path(__file__).parents[2] / "ledgerd" / "fixtures" / "database-pbx.toml"
OWN = Adapters({"mapped": {"pbx": {"file": str(FIXTURE)}}}).by_name
KINDS = pytest.mark.parametrize("kind", [PostgreSQL, MariaDB], ids=lambda kind: kind.kind)


def numbered(kind: type[Server]) -> str:
    """Return the SQL of a table whose rows get numbers."""
    number = "SERIAL PRIMARY KEY" if kind is PostgreSQL else "INT AUTO_INCREMENT PRIMARY KEY"
    return f"CREATE TABLE calls (id {number}, call_id VARCHAR(40), caller TEXT, began BIGINT, seconds INT)"


def call(name: str, seconds: int | None = 60) -> str:
    began, length = int(time.time()) - 90, "NULL" if seconds is None else seconds
    return f"INSERT INTO calls (call_id, caller, began, seconds) VALUES ('{name}', '{CALLER}', {began}, {length})"


@KINDS
async def test_late_commits_and_late_column_updates_are_read(
    kind: type[Server], servers: dict[str, Server], tmp_path: Path
) -> None:
    """A row with a lower number is committed after others were read; another gets its length when the call is over."""
    server = server_of(kind, servers)
    server.make_database("late", numbered(kind))
    reader = Reader(server, "late", tmp_path, table="calls")
    server.execute(call("first"), database="late")
    assert await reader.read() == ["first"]
    late = server.connect("late")
    late.cursor().execute("BEGIN")
    late.cursor().execute(call("late"))
    server.execute(call("next"), call("running", None), database="late")
    assert await reader.read() == ["next"]
    late.cursor().execute("COMMIT")
    late.close()
    await reader.restart()
    assert await reader.read() == ["late"]
    server.execute("UPDATE calls SET seconds = 9 WHERE call_id = 'running'", database="late")
    await reader.restart()
    assert await reader.read() == ["running"]
    assert await reader.read() == []
    await reader.watch.close()


@KINDS
async def test_reused_row_ids_are_read_after_a_restore_or_truncate(
    kind: type[Server], servers: dict[str, Server], tmp_path: Path
) -> None:
    """Numbers are used again for other calls, while the agent runs and while it does not."""
    server = server_of(kind, servers)
    server.make_database("restored", numbered(kind))
    reader = Reader(server, "restored", tmp_path, table="calls")
    server.execute(*(call(f"old-{number}") for number in range(5)), database="restored")
    assert await reader.read() == [f"old-{number}" for number in range(5)]
    # The backup had three rows. What is written next has the numbers of the two that are gone.
    anew = "SELECT setval('calls_id_seq', 3)" if kind is PostgreSQL else "ALTER TABLE calls AUTO_INCREMENT = 4"
    for names, is_stopped in ((["a", "b", "c"], False), (["d"], False), (["e", "f", "g", "h", "i"], True)):
        if is_stopped:
            await reader.watch.close()
        server.execute("DELETE FROM calls WHERE id > 3", anew, *map(call, names), database="restored")
        assert await reader.read() == names
    # ``RESTART`` is what MySQL does by itself.
    empty = "TRUNCATE calls RESTART IDENTITY" if kind is PostgreSQL else "TRUNCATE calls"
    server.execute(empty, database="restored")
    assert await reader.read() == []
    server.execute(call("first of all"), database="restored")
    assert await reader.read() == ["first of all"]
    assert await reader.read() == []
    await reader.watch.close()


async def test_long_calls_inserted_late_are_found_in_a_table_without_ids(
    servers: dict[str, Server], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """FreePBX' table has no numbers, and finds a call by when it began."""
    monkeypatch.setattr(followed_table, "REREAD_BY_TIME_S", dict.fromkeys(followed_table.REREAD_BY_TIME_S, 0))
    server = server_of(MariaDB, servers)
    server.make_database("pbx", *_cdr("DATETIME")[:2])
    reader = Reader(server, "pbx", tmp_path, timezone="Europe/Vienna", begin="start")

    def row(name: str, ago_s: int) -> str:
        began = datetime.now(VIENNA) - timedelta(seconds=ago_s)
        return f"""INSERT INTO cdr (calldate, src, dst, channel, duration, billsec, disposition, uniqueid)
            VALUES ('{began:%Y-%m-%d %H:%M:%S}', '1', '2', 'x', 9, 9, 'ANSWERED', '{int(began.timestamp())}.{name}')"""

    def names(found: list[str]) -> list[str]:
        return sorted(name.partition(".")[2] for name in found)

    server.execute(row("1", 60), row("2", 5), row("3", -86_400 * 365), database="pbx")
    assert names(await reader.read()) == ["1", "2", "3"]
    # The third is of a clock that was wrong, and nothing waits there.
    server.execute(row("4", 4), row("5", 5400), row("6", 80_000), database="pbx")
    found = names(await reader.read())
    while "6" not in found:
        found += names(await reader.read())
    assert sorted(found) == ["4", "5", "6"]
    await reader.watch.close()


@KINDS
async def test_a_backlog_of_any_age_is_found_and_every_row_is_accounted_for(
    kind: type[Server], servers: dict[str, Server], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """After an outage, rows are imported whose calls began days before the newest row that was read."""
    monkeypatch.setattr(table_reconciliation, "INTERVAL_MAX_S", 0)
    server = server_of(kind, servers)
    server.make_database("backlog", *_cdr("TIMESTAMP" if kind is PostgreSQL else "DATETIME")[:2])
    reader = Reader(server, "backlog", tmp_path, timezone="UTC")

    def row(number: int, hours_ago: int, channel: str = "x", state: str = "ANSWERED") -> str:
        began = DAY + timedelta(hours=24 - hours_ago)
        return f"""INSERT INTO cdr (calldate, src, dst, channel, duration, billsec, disposition, uniqueid, linkedid)
            VALUES ('{began:%Y-%m-%d %H:%M:%S}', '1', '2', '{channel}', 9, 9, '{state}',
            '{int(began.timestamp())}.{number}', '1.0')"""

    async def reconciled() -> dict[str, int]:
        before = reader.watch.counters.tables.get("cdr")
        for _ in range(2):
            while reader.watch.counters.tables.get("cdr") is before:
                await reader.watch.poll()
            before = reader.watch.counters.tables["cdr"]
        return {name: count for name, count in asdict(before).items() if count and name != "at_ms"}

    server.execute(row(1, 0), row(2, 70), database="backlog")
    assert await reconciled() == {"rows": 2, "recorded": 2}
    late = (row(3, 70), row(4, 50), row(4, 50), row(5, 600), row(6, 50, "Local/1@a;2"), row(7, 50, state="odd"))
    server.execute(*late, database="backlog")
    reader.failure = StoreFull("the disk is nearly full", where="spool")
    with pytest.raises(StoreFull):
        await reconciled()
    reader.failure = None
    expected = {"rows": 8, "recorded": 5, "skipped": 1, "refused": 1, "known": 1}
    assert await reconciled() == expected | {"late": 5}
    await reader.restart()
    assert await reconciled() == expected
    assert sorted(name.partition(".")[2] for name in reader.stored) == ["1", "2", "3", "4", "5"]
    await reader.watch.close()


def unordered_calls(server: Server, database: str, seed: int) -> dict[str, int]:
    """Make a numbered table whose calls are in no order of time; return the age of each in days, by its Call-ID."""
    rng = random.Random(seed)
    is_postgresql = isinstance(server, PostgreSQL)
    create = _cdr("TIMESTAMP" if is_postgresql else "DATETIME")[0]
    number = "SERIAL PRIMARY KEY" if is_postgresql else "INT AUTO_INCREMENT PRIMARY KEY"
    runs = [60, *rng.sample([1, 5, 12, 45, 60, 90] * 2, 12), 60]
    ages = {}
    rows = []
    key = 0
    for age in (age for age in runs for _ in range(rng.randint(1, 9))):
        key += rng.choice([1, 1, 1, 5000])
        began = DAY - timedelta(days=age)
        call_id = f"{int(began.timestamp())}.{key}"
        ages[call_id] = age
        rows.append(f"({key}, '{began:%F %T}', '1', '2', 'x', 9, 9, 'ANSWERED', '{call_id}', '{call_id}')")
    names = "id, calldate, src, dst, channel, duration, billsec, disposition, uniqueid, linkedid"
    insert = f"INSERT INTO cdr ({names}) VALUES {', '.join(rows)}"
    server.make_database(database, create.replace("cdr (", f"cdr (id {number}, ", 1), insert)
    return ages


@KINDS
@pytest.mark.parametrize(("seed", "days"), [(1, None), (2, 8), (3, 50)])
async def test_first_run_reads_exactly_the_wanted_days_whatever_the_order_of_ids(
    kind: type[Server], seed: int, days: int | None, servers: dict[str, Server], tmp_path: Path, monkeypatch
) -> None:
    monkeypatch.setattr(call_table, "SEARCH_ROWS", 7)
    server = server_of(kind, servers)
    ages = unordered_calls(server, f"unordered_{seed}", seed)
    begin = {"begin": f"{DAY - timedelta(days=days):%Y%m%d}"} if days else {}
    reader = Reader(server, f"unordered_{seed}", tmp_path, timezone="UTC", **begin)
    wanted = sorted(call_id for call_id, age in ages.items() if age < (days or 30))
    assert await reader.read() == wanted
    await reader.restart()
    while reader.watch.counters.tables.get("cdr") is None:
        await reader.watch.poll()
    result = reader.watch.counters.tables["cdr"]
    assert (result.recorded, result.skipped) == (len(wanted), result.rows - len(wanted))
    assert sorted(reader.stored) == wanted
    await reader.watch.close()


@KINDS
def test_a_period_is_read_whatever_the_order_of_ids(kind: type[Server], servers: dict[str, Server], monkeypatch):
    monkeypatch.setattr(call_table, "SEARCH_ROWS", 7)
    monkeypatch.setattr(call_table, "PAGE_ROWS", 3)
    server = server_of(kind, servers)
    ages = unordered_calls(server, "period", 4)
    address = parse_database_address(server.address("period", timezone="UTC"), where="test")
    with closing(Session(address)) as session:
        reader = call_table.TableReader(session, call_table.find_table(session))
        pages = reader.pages_of_days(*(f"{DAY - timedelta(days=days):%F}" for days in (50, 8)))
        keys = [row.key for page in pages for row in page]
    assert keys == [call_id.partition(".")[2] for call_id, age in ages.items() if age in {12, 45}]


@KINDS
async def test_a_silent_connection_fails_and_is_replaced(
    kind: type[Server], servers: dict[str, Server], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A pooler whose server is gone keeps the connection open, and answers nothing."""
    monkeypatch.setattr("ledgerd.cdr.databases.session.SILENCE_S", 3)
    server = server_of(kind, servers)
    server.make_database("silent", numbered(kind), call("one"))
    is_silent = False
    relays = []

    async def forward(source: asyncio.StreamReader, target: asyncio.StreamWriter) -> None:
        with closing(target), suppress(ConnectionError):
            while data := await source.read(65_536):
                if not is_silent:
                    target.write(data)

    async def relay(from_agent: asyncio.StreamReader, to_agent: asyncio.StreamWriter) -> None:
        relays.append(asyncio.current_task())
        from_server, to_server = await asyncio.open_connection("127.0.0.1", server.port)
        await asyncio.gather(forward(from_agent, to_server), forward(from_server, to_agent))

    async with await asyncio.start_server(relay, "127.0.0.1", 0) as pooler:
        port = pooler.sockets[0].getsockname()[1]
        url = f"{kind.kind}://{USER}@127.0.0.1:{port}/silent?table=calls&password_file={server.password_file}"
        monkeypatch.setattr(server, "address", lambda *_, **__: url)
        reader = Reader(server, "silent", tmp_path, table="calls")
        assert await reader.read() == ["one"]
        is_silent = True
        server.execute(call("two"), database="silent")
        with pytest.raises(DatabaseFailed, match=r"did not respond within 3 s|timed out"):
            await reader.watch.poll()
        is_silent = False
        assert await reader.read() == ["two"]
        await reader.watch.close()
        await asyncio.gather(*relays)


async def test_attempts_that_failed_count_once(
    servers: dict[str, Server], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Kamailio writes a row for each gateway that it tried, also if a later one answered."""
    now_s = time.time()
    monkeypatch.setattr(watched_database, "now_ms", lambda: int(1000 * now_s))
    server = server_of(MariaDB, servers)
    server.make_database("attempts", *_kamailio(_AUTO, "DATETIME")[:2])
    names = "method, from_tag, to_tag, callid, sip_code, time"
    rows = [("one", 503), ("one", 486), ("two", 480), ("three", 503), ("three", 404)]
    server.execute(
        *(f"INSERT INTO missed_calls ({names}) VALUES ('INVITE', 'f', '', '{i}', '{c}', '{local()}')" for i, c in rows),
        f"INSERT INTO acc ({names}) VALUES ('INVITE', 'f', 't', 'two', '200', '{local()}')",
        database="attempts",
    )
    reader = Reader(server, "attempts", tmp_path, timezone="Europe/Vienna")
    assert await reader.read() == ["two 200"]
    now_s += watched_database.FAILED_CALL_DELAY_S
    assert await reader.read() == ["one 486", "three 404"]
    assert await reader.read() == []
    await reader.watch.close()
    # An agent that begins at the end has none of them.
    later = Reader(server, "attempts", tmp_path / "later", timezone="Europe/Vienna", begin="end")
    assert await later.read() == []
    now_s += watched_database.FAILED_CALL_DELAY_S
    assert await later.read() == []
    await later.watch.close()


@KINDS
async def test_reading_resumes_after_a_full_disk_and_a_database_crash(
    kind: type[Server], servers: dict[str, Server], tmp_path: Path
) -> None:
    server = server_of(kind, servers)
    server.make_database("killed", numbered(kind))
    reader = Reader(server, "killed", tmp_path, table="calls")
    server.execute(call("one"), database="killed")
    reader.failure = StoreFull("the disk is nearly full", where="spool")
    for _ in range(2):
        with pytest.raises(StoreFull):
            await reader.watch.poll()
    reader.failure = None
    assert await reader.read() == ["one"]
    server.kill()
    with pytest.raises(DatabaseFailed, match="killed") as caught:
        await reader.watch.poll()
    assert PASSWORD not in caught.value.sentence()
    server.start()
    server.execute(call("two"), database="killed")
    assert await reader.read() == ["two"]
    await reader.watch.close()


@KINDS
def test_connection_fails_on_an_untrusted_certificate_or_wrong_password(
    kind: type[Server], servers: dict[str, Server]
) -> None:
    server = server_of(kind, servers)
    server.make_database("secure", numbered(kind))

    def names(host: str, **options: str) -> list[Row]:
        given = {"password_file": str(server.password_file)} | options
        text = f"{kind.kind}://{USER}@{host}:{server.port}/secure?" + "&".join(f"{n}={v}" for n, v in given.items())
        with closing(Session(parse_database_address(text, where="test"))) as session:
            return session.query("SELECT 1")

    authority = str(server.authority.certificate)
    assert names("localhost", tls="on", ca_file=authority) == [("1",)]
    with pytest.raises(DatabaseFailed, match=r"(?i)certificate|verify"):
        names("localhost", tls="on")
    with pytest.raises(DatabaseFailed, match=r"(?i)certificate|match|valid"):
        names("127.0.0.1", tls="on", ca_file=authority)
    wrong = server.home / "wrong"
    wrong.write_text("something else")
    with pytest.raises(DatabaseFailed, match=r"(?i)password") as caught:
        names("localhost", tls="on", ca_file=authority, password_file=str(wrong))
    assert "something else" not in caught.value.sentence()


@KINDS
def test_unreadable_source_is_named(kind: type[Server], servers: dict[str, Server]) -> None:
    server = server_of(kind, servers)
    time = "TIMESTAMP" if kind is PostgreSQL else "DATETIME"
    plain = f"CREATE TABLE calls (call_id VARCHAR(40), began {time}, seconds INT)"
    server.make_database("odd", plain, *_kamailio(_SERIAL if kind is PostgreSQL else _AUTO, time)[:1], _cdr(time)[0])

    def fault(source: str = "", **options: str) -> str:
        address = parse_database_address(server.address("odd", **options), where="test")
        with pytest.raises(ConfigError) as caught:
            preview_database(address, OWN, source)
        return caught.value.sentence()

    assert "the database has several call tables (expected table=acc or table=cdr" in fault()
    assert "the time zone of the Kamailio timestamps is required" in fault(table="acc")
    assert "CREATE INDEX ledger_agent ON cdr (calldate)" in fault(table="cdr")
    assert "no known call table found" in fault(table="calls")
    assert "no known call table found" in fault("pbx", table="missing")
    assert "unknown mapping" in fault("other", table="calls")
    assert "set in both the URL and the mapping" in fault("pbx", table="calls", timezone="Europe/Vienna")


@KINDS
async def test_each_call_counts_once_despite_kills(
    kind: type[Server], servers: dict[str, Server], tmp_path: Path
) -> None:
    """Agent and database are killed while rows arrive, whose transactions overlap: all calls reach the ledger."""
    server = server_of(kind, servers)
    server.make_database("busy", numbered(kind))
    address = server.address("busy", table="calls")
    (tmp_path / "pbx.toml").write_text(f'[sources.mapped.pbx]\nfile = "{FIXTURE}"\n')
    node = FakeNode(World(tmp_path / "unused"))
    written: set[bytes] = set()
    chance = random.Random(5)

    def write(count: int) -> None:
        """Write rows by three connections that commit in any order."""
        connections = [server.connect("busy") for _ in range(3)]
        cursors = [connection.cursor() for connection in connections]
        for _ in range(count):
            for cursor in chance.sample(cursors, 3):
                cursor.execute("BEGIN")
                for name in [f"call-{len(written) + number}" for number in range(chance.randrange(1, 20))]:
                    cursor.execute(call(name))
                    written.add(record_key(name))
            for cursor in chance.sample(cursors, 3):
                cursor.execute("COMMIT")
        for connection in connections:
            connection.close()

    async with serving(node) as url:
        config = configure(tmp_path, url)
        options = ("--from", address, "--source", "pbx", "--config", str(tmp_path / "pbx.toml"))
        agent = AgentProcess(config, *options)
        await agent.url()
        await asyncio.to_thread(write, 20)
        assert await agent.end(signal.SIGKILL) == -signal.SIGKILL
        await asyncio.to_thread(write, 5)
        agent = AgentProcess(config, *options)
        await agent.url()
        await asyncio.to_thread(write, 20)
        server.kill()
        server.start()
        await asyncio.to_thread(write, 20)
        await until(lambda: written <= node.taken)
        assert await agent.end(signal.SIGTERM) == 0
    assert node.taken == written
    letters = DeadLetterQueue(config.spool)
    assert len(letters) == 0
    letters.close()


def month_summary(folder: Path, ours: str = "ours.csv") -> dict[str, Any]:
    """Return the figures of a comparison with a file that has the answered call, as ``ours.csv`` does."""
    same = f"start,caller,called,seconds\n{DAY:%Y-%m-%dT%H:%M:%SZ},{CALLER},{CALLEE},61\n"
    for file in ("ours.csv", "theirs.csv"):
        (folder / file).write_text(same)
    (folder / "prices.csv").write_text("prefix,rate,currency\n1,0.60,USD\n")
    words = ["compare", "--ours", ours, "--theirs", "theirs.csv", "--period", f"{DAY:%Y-%m}"]
    with chdir(folder):
        done = CliRunner().invoke(ledgerctl.app, [*words, "--prices", "prices.csv", "--json", "summary.json"])
    assert done.exit_code == 0, done.output
    return json.loads((folder / "summary.json").read_text())


@pytest.fixture(scope="module")
def summary_from_csv(tmp_path_factory: pytest.TempPathFactory) -> dict[str, Any]:
    return month_summary(tmp_path_factory.mktemp("month"))


@pytest.mark.parametrize("name", ["kamailio", "fusionpbx_pg", "cgrates_pg"])
def test_month_from_a_database_gives_the_same_totals_as_from_csv(
    name: str, servers: dict[str, Server], summary_from_csv: dict[str, Any], tmp_path: Path
) -> None:
    """Seconds and amounts are those of the same calls in a CSV file."""
    (table,) = (table for table in TABLES if table.name == name)
    server = server_of(PostgreSQL if table.is_postgresql else MariaDB, servers)
    server.make_database(f"month_{name}", *table.sql)
    options = {"timezone": table.timezone} if table.timezone else {}
    database, file = month_summary(tmp_path, server.address(f"month_{name}", **options)), summary_from_csv
    for figure in ("matched", "differs", "only_theirs", "seconds_ours", "amount_ours"):
        assert database[figure] == file[figure]
    assert (file["matched"], file["seconds_ours"], file["amount_ours"]) == (1, 61, "0.61")


@pytest.mark.parametrize("mode", ["transaction", "statement"])
async def test_reading_through_a_pooler_leaves_nothing_on_the_platforms_connection(
    mode: str, servers: dict[str, Server], tmp_path: Path
) -> None:
    """The platform and the agent share one server connection, across a restart and a failed query."""
    server, name = server_of(PostgreSQL, servers), f"pooled_{mode}"
    if not find_program("pgbouncer"):
        pytest.skip("not installed: pgbouncer; ./scripts/test --system installs it")
    server.make_database(name, numbered(PostgreSQL))
    state = "SELECT name, setting FROM pg_settings UNION SELECT name, '' FROM pg_prepared_statements ORDER BY 1"
    with pooling(server, mode) as pooler, closing(pooler.connect(name)) as platform:
        before = platform.execute(state, prepare=False).fetchall()
        reader = Reader(pooler, name, tmp_path, table="calls", begin="start")
        for number in range(12):
            platform.execute(call(f"c{number}"), prepare=False)
            assert await reader.read() == [f"c{number}"]
            if number == 7:
                await reader.restart()
        await reader.watch.close()
        with (
            closing(Session(parse_database_address(pooler.address(name), where="test"))) as session,
            pytest.raises(DatabaseFailed, match="read-only transaction"),
        ):
            session.query("DELETE FROM calls")
        assert platform.execute(state, prepare=False).fetchall() == before


def test_a_query_leaves_a_mysql_session_as_it_was(servers: dict[str, Server]) -> None:
    """It is read-only and in UTC while it runs, and leaves neither a setting nor a transaction, even if it fails."""
    server = server_of(MariaDB, servers)
    server.make_database("untouched", numbered(MariaDB), f"GRANT DELETE ON untouched.* TO {USER}@localhost")
    with closing(Session(parse_database_address(server.address("untouched"), where="test"))) as session:
        assert session.query("SELECT @@time_zone") == [("+00:00",)]
        with pytest.raises(DatabaseFailed, match="READ ONLY transaction"):
            session.query("DELETE FROM calls")
        with session._connection.cursor() as cursor:
            cursor.execute("SELECT @@time_zone, @@tx_read_only, @@autocommit, @@in_transaction")
            assert cursor.fetchone() == ("SYSTEM", "0", "1", "0")
