"""One table of outages for Kamailio and OpenSIPS, set up by the manual's required steps and ``ledgerctl connect``.

Each call has a CDR with its real duration, or a report that stops the closing. ``test_waiting_cdrs`` follows those.
"""

import asyncio
import json
import os
import re
import signal
import sqlite3
import time
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack, closing
from dataclasses import dataclass, field
from pathlib import Path
from unittest import mock

import pytest

from ledger.errors import ConfigError
from ledgerd.agent.discovery.source_finder import find_call_source
from ledgerd.agent.sources.erasure.file_erasure import IN_DIALOGS, FileErasure
from ledgerd.cdr.mentions import MentionFinder
from ledgerd.cdr.platforms.questions import LOST_CALL, TIMED_OUT
from ledgerd.cdr.platforms.registry import Adapters
from ledgerd.cli.agent.proxy_files import create_proxy_files
from tests.integration.opensips_kit import OpenSips, modules
from tests.integration.proxy_kit import ANSWERS, CALLER, NEEDS_PROGRAMS, Proxy
from tests.kits.waiting import until

# isort: split
from siplab.calls import NEVER_ANSWERS, Exchange
from siplab.programs import Program
from siplab.sip import Dialog, new_branch, reply, sdp_port

pytestmark = NEEDS_PROGRAMS

HERE = Path(__file__).parent
DOCS = Path(__file__).parents[3] / "docs"
HAS_OPENSIPS = pytest.mark.skipif(modules() is None, reason="OpenSIPS is not installed")
SET_UPS = [
    ("kamailio", "supplied"),
    ("kamailio", "existing"),
    pytest.param("opensips", "supplied", marks=HAS_OPENSIPS),
    pytest.param("opensips", "existing", marks=HAS_OPENSIPS),
]
INCLUDE = 'include_file "ledger.cfg"\n'
TIMEOUT_S = 10
CONFIRMED = 4
CONCURRENT_CALLS = 20
TOLERANCE_S = 2


def configuration(platform: str, kind: str, folder: Path) -> str:
    """Return a configuration. An existing one gets the lines that ``connect`` prints when it refuses it."""
    if kind == "supplied":
        text = (DOCS / platform / f"{platform}.cfg").read_text()
    else:
        text = (HERE / ("plain_proxy.cfg" if platform == "kamailio" else "plain_opensips.cfg")).read_text()
        hop = "DOWNSTREAM" if platform == "kamailio" else '"sip:127.0.0.1"'
        text = text.replace("record_route();", f"record_route(); $du = {hop};")
        (folder / "ledger.cfg").write_text((DOCS / platform / "ledger.cfg").read_text())
        (folder / f"{platform}.cfg").write_text(text)
        with pytest.raises(ConfigError, match="conflicts") as refusal:
            find_call_source(str(folder / f"{platform}.cfg"), "UTC")
        lines = "".join(re.findall(r"modparam.*\n", refusal.value.hint + "\n"))
        text = text.replace("loadmodule", 'loadmodule "db_sqlite.so"\nloadmodule', 1).replace(INCLUDE, INCLUDE + lines)
    # Only the paths and the times differ from the defaults.
    text = text.replace(INCLUDE, f'{INCLUDE}modparam("dialog", "default_timeout", {TIMEOUT_S})\n')
    text = text.replace('"default_timeout", 14400', f'"default_timeout", {TIMEOUT_S}')
    if platform == "kamailio":
        text = text.replace(INCLUDE, f"#!define LEDGER_POLL_S 1\n{INCLUDE}")
    text = text.replace(f"/var/lib/{platform}", str(folder)).replace(f"/var/spool/{platform}", str(folder))
    return text if platform == "opensips" or kind == "supplied" else with_settings(text)


def with_settings(text: str) -> str:
    names = ("INGEST_URL", "INGEST_TOKEN", "UNSENT_FILE")
    return text.replace(INCLUDE, "".join(f"#!define LEDGER_{name} {name}\n" for name in names) + INCLUDE)


@dataclass
class Site:
    """A running proxy, and how long each call really lasted."""

    platform: str
    folder: Path
    proxy: Proxy | OpenSips
    answered_s: dict[str, float] = field(default_factory=dict)
    lasted_s: dict[str, float] = field(default_factory=dict)

    @property
    def exchange(self) -> Exchange:
        return self.proxy.exchange

    @property
    def program(self) -> Program:
        return self.proxy.program if isinstance(self.proxy, OpenSips) else self.proxy._kamailio

    def query(self, statement: str) -> list[tuple[str]]:
        with closing(sqlite3.connect(self.folder / "dialogs.db", timeout=10)) as db, db:
            return db.execute(statement).fetchall()

    async def call(self, *, talk_s: float = 0) -> Dialog:
        """Begin a call, whose audio stops after ``talk_s``."""
        near = await self.exchange.open_media(0)
        dialog, answer = await self.exchange.caller.invite(CALLER, ANSWERS, near.port)
        assert answer.status == 200
        self.answered_s[dialog.call_id] = time.time()
        if talk_s:
            near.start(sdp_port(answer.body), with_rtcp=False)
            await asyncio.sleep(talk_s)
        await near.stop()
        await self.exchange._media.pop(dialog.call_id).stop()
        self.lasted_s[dialog.call_id] = talk_s
        return dialog

    async def hang_up(self, dialog: Dialog) -> None:
        self.lasted_s[dialog.call_id] = time.time() - self.answered_s[dialog.call_id]
        await self.exchange.caller.bye(dialog)

    async def stored(self, dialogs: list[Dialog]) -> None:
        statement = f"SELECT callid FROM dialog WHERE state = {CONFIRMED}"
        await until(lambda: {(dialog.call_id,) for dialog in dialogs} <= set(self.query(statement)))

    async def kill(self) -> None:
        os.killpg(self.program.process.pid, signal.SIGKILL)
        await self.program.stop()

    def calls(self) -> dict[str, list]:
        """Return what the proxy has reported of each call, in the order in which an agent would get it."""
        if isinstance(self.proxy, OpenSips):
            cdrs = [json.loads(line) for line in self.proxy.documents()]
        else:
            lines = (self.folder / "unsent.jsonl").read_text().split("\n")[:-1]
            values = [json.loads(line) for line in lines if line]
            cdrs = [
                *(cdr for each in values for cdr in (each if isinstance(each, list) else [each])),
                *self.proxy.sink.cdrs,
            ]
        adapter = Adapters().by_name[self.platform]
        calls: dict[str, list] = {}
        for source in (adapter.parse(json.dumps(cdr).encode()) for cdr in cdrs):
            call = getattr(source, "call", source)
            calls.setdefault(call.call_id, []).append(call)
        return calls

    async def first_reports(self, dialogs: list[Dialog]) -> list:
        await until(lambda: {dialog.call_id for dialog in dialogs} <= self.calls().keys(), self.program.output)
        calls = self.calls()
        return [calls[dialog.call_id][0] for dialog in dialogs]

    async def assert_billed(self, dialogs: list[Dialog]) -> None:
        for call in await self.first_reports(dialogs):
            assert call.question == ""
            assert (call.end_ms - call.answer_ms) / 1000 == pytest.approx(self.lasted_s[call.call_id], abs=TOLERANCE_S)


async def restart(site: Site) -> None:
    dialog = await site.call()
    await site.stored([dialog])
    await site.program.stop()
    await site.proxy.start()
    await site.hang_up(dialog)
    await site.assert_billed([dialog])


async def kill_under_concurrent_calls(site: Site) -> None:
    """Half of the calls have just ended, and their CDRs are still queued, while the ledger is down."""
    if isinstance(site.proxy, Proxy):
        site.proxy.sink.refuse = 1_000_000
    dialogs = await asyncio.gather(*(site.call() for _ in range(CONCURRENT_CALLS)))
    await site.stored(dialogs)
    await asyncio.gather(*map(site.hang_up, dialogs[::2]))
    await site.kill()
    await site.proxy.start()
    await asyncio.gather(*map(site.hang_up, dialogs[1::2]))
    await site.assert_billed(dialogs)


async def kill_before_the_dialog_is_stored(site: Site) -> None:
    dialog = await site.call()
    await site.kill()
    site.query(f"DELETE FROM dialog WHERE callid = '{dialog.call_id}'")
    await site.proxy.start()
    await site.hang_up(dialog)
    (report,) = await site.first_reports([dialog])
    assert report.question == LOST_CALL
    assert report.setup_ms <= report.end_ms


async def bye_of_a_scanner(site: Site) -> None:
    """The far side knows no such call, and responds with 481."""
    dialog = await site.call()
    forged = Dialog(new_branch(), dialog.local, dialog.remote, dialog.target, dialog.routes[:1])
    forged.routes = [re.sub(r";did=[^;>]*", "", route) for route in forged.routes]
    branch = new_branch()
    callee = site.exchange.callee
    with mock.patch.object(callee, "handle_request", lambda bye, addr: callee.send(reply(bye, 481, "No Call"), addr)):
        caller = site.exchange.caller
        assert (await caller.final(caller.request("BYE", forged, branch), branch)).status == 481
    await site.hang_up(dialog)
    await site.assert_billed([dialog])
    assert forged.call_id not in site.calls()


async def lost_bye(site: Site, *, is_polled: bool) -> None:
    """The proxy restarts during the call too."""
    calling = asyncio.create_task(site.call(talk_s=4))
    await until(lambda: site.query(f"SELECT 1 FROM dialog WHERE state = {CONFIRMED}"))
    await site.program.stop()
    await site.proxy.start()
    dialog = await calling
    if is_polled:
        await site.assert_billed([dialog])
    else:
        (call,) = await site.first_reports([dialog])
        assert call.question == TIMED_OUT.name


async def restart_while_ringing(site: Site) -> None:
    """An erasure reports the number while the call rings, and the store no longer has it after the restart."""

    def is_reported() -> bool:
        erasure = FileErasure(MentionFinder(NEVER_ANSWERS), is_dry_run=False)
        erasure.visit({"proxy": {"source": site.platform, "follow": str(site.folder / "unsent.jsonl")}})
        return any(IN_DIALOGS in line for line in erasure.left)

    ringing = asyncio.create_task(site.exchange.caller.invite(CALLER, NEVER_ANSWERS, 9))
    await until(is_reported)
    ringing.cancel()
    await site.program.stop()
    # The proxy's start has whole seconds.
    await asyncio.sleep(1)
    await site.proxy.start()
    await until(lambda: not is_reported())


async def restart_just_after_a_call(site: Site) -> None:
    """Kamailio restores the ended dialog. It leaves the store long before its timeout, and gets no second CDR."""
    ended, live = await site.call(), await site.call()
    await site.stored([ended, live])
    await site.hang_up(ended)
    await site.assert_billed([ended])
    await site.program.stop()
    traces = f"""SELECT timeout FROM dialog WHERE callid = '{ended.call_id}'
        UNION ALL SELECT 0 FROM dialog_vars WHERE dialog_value = '{ended.call_id}'"""
    assert site.query(traces)
    await asyncio.sleep(1)
    await site.proxy.start()
    await site.hang_up(live)
    await until(lambda: not site.query(traces), site.program.output)
    # A dialog that reaches its timeout gets a CDR, which would be delivered before that of a later call.
    await site.hang_up(later := await site.call())
    await site.assert_billed([live, later])
    assert {call.question for call in site.calls()[ended.call_id]} == {""}
    assert len({call.end_ms for call in site.calls()[ended.call_id]}) == 1


SCENARIOS: list[Callable[[Site], Awaitable[None]]] = [
    bye_of_a_scanner,
    restart,
    kill_before_the_dialog_is_stored,
    kill_under_concurrent_calls,
]


@pytest.mark.parametrize(("platform", "kind"), SET_UPS)
async def test_each_call_is_billed_right_or_reported(platform: str, kind: str, tmp_path: Path) -> None:
    text = configuration(platform, kind, tmp_path)
    config = tmp_path / "own" / f"{platform}.cfg"
    config.parent.mkdir()
    config.write_text(text)
    (config.parent / "ledger.cfg").write_text((DOCS / platform / "ledger.cfg").read_text())
    (config.parent / "kamailio-local.cfg").write_text(f'#!define UNSENT_FILE "{tmp_path}/unsent.jsonl"\n')
    files = find_call_source(str(config), "UTC").proxy_files
    assert files is not None
    assert set(create_proxy_files(files)) == {files.spool, tmp_path / "dialogs.db"}
    # The agent is in the proxy's group, and deletes what it has stored.
    assert files.spool.stat().st_mode & 0o777 == 0o660

    async with AsyncExitStack() as stack:
        proxy = OpenSips(tmp_path, (), text, is_own=True) if platform == "opensips" else Proxy(tmp_path, {}, config)
        stack.push_async_callback(proxy.close)
        await proxy.open()
        site = Site(platform, tmp_path, proxy)
        if platform == "kamailio":
            await restart_while_ringing(site)
            await restart_just_after_a_call(site)
        # The supplied kamailio.cfg first polls after 30 seconds.
        await lost_bye(site, is_polled=(platform, kind) == ("kamailio", "existing"))
        for scenario in SCENARIOS:
            await scenario(site)
        assert CALLER not in site.program.output()
