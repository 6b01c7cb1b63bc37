"""The same calls through a real Kamailio give the same records as posted CDRs, database rows, HEP and a capture."""

import asyncio
import json
import re
import subprocess
from collections.abc import AsyncIterator, Iterable, Iterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from types import SimpleNamespace
from typing import NamedTuple

import pytest

from ledger.cdr import talk_ms
from ledgerd.agent.discovery.source_finder import local_timezone
from ledgerd.agent.sources import watched_database
from ledgerd.agent.sources.hep_options import parse_hep_settings
from ledgerd.agent.sources.hep_receiver import sample_calls
from ledgerd.agent.sources.watched_database import DatabaseWatch, parse_database_settings
from ledgerd.agent.sources.watches import DocumentSample
from ledgerd.cdr.platforms.base import FoundDocument, NonCallRow
from ledgerd.cdr.platforms.registry import Adapters
from ledgerd.cli.agent.cdr_trial import (
    ConvertedCall,
    FileNote,
    TrialResult,
    convert_call,
    convert_documents,
    convert_file,
)
from ledgerd.cli.agent.check import trial_settings
from ledgerd.setup.config.options import load_agent_config
from tests.integration.database_kit import MariaDB, missing_programs
from tests.integration.proxy_kit import NEEDS_PROGRAMS
from tests.kits import waiting

# isort: split
from siplab.calls import ask_rtpengine
from siplab.lab import CONFIG, ping_proxy, until
from siplab.places import Place
from siplab.programs import Program, free_udp_port, missing_packages, start_kamailio, start_rtpengine
from siplab.sink import Sink
from siplab.sip import Callee, Caller, Message, new_branch, reply

MISSING = [*missing_packages({"db_mysql.so": "kamailio-mysql-modules"}), *filter(None, [missing_programs(MariaDB)])]
pytestmark = [
    pytest.mark.system("kamailio", "rtpengine", "dumpcap"),
    *NEEDS_PROGRAMS[1:],
    pytest.mark.skipif(bool(MISSING), reason=f"not installed: {MISSING}"),
]

DOCS = Path(__file__).parents[3] / "docs"
ADAPTERS = Adapters().by_name
CALLER, TARGET = "+442079460101", "+12125550199"
ANSWERED, BUSY, CANCELLED, FAILED_OVER, FAILED_TWICE, FORKED, TRANSFERRED, WITHHELD = (
    f"+1212555010{n}" for n in range(8)
)
TALK_S = 2.5
"""The database has whole seconds, so its duration is half a second off, one way or the other."""
FAILED_ATTEMPTS = 3
OUTCOMES = {
    **dict.fromkeys((ANSWERED, FAILED_OVER, FORKED, TRANSFERRED, TARGET, WITHHELD), 200),
    BUSY: 486,
    FAILED_TWICE: 486,
    CANCELLED: 487,
}


class Outcome(NamedTuple):
    call_id: str
    caller: str
    callee: str
    sip_code: int


class Transferee(Caller):
    """Accepts a REFER."""

    def handle_request(self, request: Message, addr: tuple[str, int]) -> None:
        if request.method == "REFER":
            self.send(reply(request, 202, "Accepted"), addr)
        else:
            super().handle_request(request, addr)


async def by_number(invite: Message) -> tuple[int, str, int]:
    if BUSY in invite.start or FAILED_TWICE in invite.start:
        return 486, "Busy Here", 0
    return (180, "Ringing", 0) if CANCELLED in invite.start else (200, "OK", 9)


async def out_of_order(invite: Message) -> tuple[int, str, int]:
    """The other gateway refuses calls, and rings in vain when a call is forked to it."""
    return (180, "Ringing", 0) if FORKED in invite.start else (503, "Service Unavailable", 0)


def configuration(database_url: str, hep_port: int, other: Callee) -> str:
    """Return the manual's kamailio.cfg with its lines for the database and for HEP, and a second gateway."""
    parameters, flags = re.findall(r"```kamailio\n(.*?)```", (DOCS / "connect/databases.md").read_text(), re.DOTALL)
    (mirror,) = re.findall(r'```\n(loadmodule "siptrace.*?)```', (DOCS / "connect/hep.md").read_text(), re.DOTALL)
    mirror = mirror.replace("10.0.0.5:9060", f"127.0.0.1:{hep_port}")
    gateway = f"{other.host}:{other.port}"
    insertions = {
        'loadmodule "http_client.so"\n': f"""loadmodule "acc.so"\nloadmodule "db_mysql.so"\nloadmodule "corex.so"
            modparam("acc", "db_url", "{database_url}")\n{parameters}{mirror}""",
        "route[WITHIN_DIALOG] {\n": 'if (is_method("BYE")) { setflag(1); }\n',
        "\n    if (!t_check_trans()) {\n": flags,
        "route[TO_DOWNSTREAM] {\n": f"""
            if ($rU == "{FORKED}") {{ append_branch("sip:{FORKED}@{gateway}"); }}
            if (($rU == "{FAILED_OVER}" || $rU == "{FAILED_TWICE}") && $avp(failed) == $null) {{
                $avp(way) = "sip:{gateway}";
            }}\n""",
        "failure_route[CALL_FAILED] {\n": """if ($T_reply_code == 503 && $avp(failed) == $null) {
                $avp(failed) = 1;
                setflag(2);
                $avp(way) = DOWNSTREAM;
                route(FORWARDED_CALL);
            }\n""",
    }
    text = CONFIG.read_text()
    for anchor, lines in insertions.items():
        assert text.count(anchor) == 1, anchor
        text = text.replace(anchor, anchor + lines)
    return text


@pytest.fixture
def database() -> Iterator[MariaDB]:
    """A server with the tables that Kamailio's own SQL creates, and the manual's columns."""
    server = MariaDB()
    try:
        server.start()
        server.add_reader()
        script = Path("/usr/share/kamailio/mysql/acc-create.sql").read_text()
        tables = [statement for statement in script.split(";") if "CREATE TABLE" in statement]
        columns = ", ".join(
            f"ADD {name} VARCHAR(255) NOT NULL DEFAULT ''" for name in ("caller", "callee", "ruri", "src_ip")
        )
        writer = (
            "CREATE USER kamailio@'127.0.0.1' IDENTIFIED BY 'test'",
            "GRANT ALL ON kamailio.* TO kamailio@'127.0.0.1'",
        )
        server.make_database(
            "kamailio", *tables, *(f"ALTER TABLE {name} {columns}" for name in ("acc", "missed_calls")), *writer
        )
        yield server
    finally:
        server.close()


@asynccontextmanager
async def network(folder: Path, database: MariaDB, hep_port: int) -> AsyncIterator[tuple[Caller, Callee, Sink]]:
    """Run Kamailio between a telephone and two gateways, and capture the packets at its port to ``calls.pcapng``."""
    if subprocess.run(["dumpcap", "-i", "lo", "-L"], check=False, capture_output=True).returncode:  # noqa: ASYNC221
        pytest.skip("this user may not capture packets")
    async with AsyncExitStack() as stack:
        proxy, sink = ("127.0.0.1", free_udp_port()), Sink("token", lambda _cdr: None)
        sink.start()
        stack.push_async_callback(sink.stop)
        rtpengine, control = await start_rtpengine(folder)
        stack.push_async_callback(rtpengine.stop)
        await until(lambda: ask_rtpengine(control, timeout_s=0.2), rtpengine, "rtpengine to answer")
        phone = Transferee(proxy, Place("127.0.0.2"))
        gateway, other = Callee(proxy, by_number, Place("127.0.0.3")), Callee(proxy, out_of_order, Place("127.0.0.4"))
        for each in (phone, gateway, other):
            await each.open()
            stack.callback(each.close)
        url = f"mysql://kamailio:test@127.0.0.1:{database.port}/kamailio"
        (folder / "sources.cfg").write_text(configuration(url, hep_port, other))
        settings = {
            "LISTEN_ON": f"udp:127.0.0.1:{proxy[1]}",
            "DOWNSTREAM": f'"sip:{gateway.host}:{gateway.port}"',
            "RTPENGINE_SOCK": f'"udp:127.0.0.1:{control}"',
            "INGEST_URL": f'"{sink.url}"',
            "INGEST_TOKEN": '"token"',
        }
        kamailio = await start_kamailio(folder, folder / "sources.cfg", settings)
        stack.push_async_callback(kamailio.stop)
        await ping_proxy(SimpleNamespace(caller=phone), kamailio)
        capture = [
            "-q",
            "-i",
            "lo",
            "-f",
            f"udp port {proxy[1]}",
            "-a",
            "duration:120",
            "-w",
            str(folder / "calls.pcapng"),
        ]
        dumpcap = await Program.start("dumpcap", capture, folder / "dumpcap.log")
        stack.push_async_callback(dumpcap.stop)
        await waiting.until(lambda: "File:" in dumpcap.output())
        yield phone, gateway, sink


async def call(phone: Caller, gateway: Callee, number: str, headers: list[tuple[str, str]]) -> list[Outcome]:
    """Place a call, and return what happened: a transfer makes a second call."""
    shown = CALLER
    if number == WITHHELD:
        shown, headers = "anonymous", [("P-Asserted-Identity", f"<sip:{CALLER}@lab.test>"), ("Privacy", "id")]
    dialog, final = await phone.invite(
        shown, number, 9, cancel_after_s=0.2 if number == CANCELLED else None, headers=headers
    )
    outcomes = [Outcome(dialog.call_id, CALLER, number, final.status)]
    if final.status != 200:
        return outcomes
    await asyncio.sleep(TALK_S)
    if number != TRANSFERRED:
        await phone.bye(dialog)
        return outcomes
    far, branch = gateway.dialogs[dialog.call_id], new_branch()
    refer = gateway.request("REFER", far, branch)
    refer.headers.append(("Refer-To", f"<sip:{TARGET}@lab.test>"))
    assert (await gateway.final(refer, branch)).status == 202
    await gateway.bye(far)
    return outcomes + await call(phone, gateway, TARGET, [("Referred-By", f"<sip:{number}@lab.test>")])


async def rows_of(database: MariaDB, folder: Path) -> list[FoundDocument]:
    """Return the documents that an agent makes of the tables."""
    address, sample = database.address("kamailio", timezone=local_timezone()), DocumentSample()
    watch = DatabaseWatch(parse_database_settings("db", {"database": address}), ADAPTERS, sample.keep, directory=folder)
    while await watch.poll():
        pass
    await watch.close()
    return [one._replace(line=line) for line, one in enumerate(sample.found, 1)]


def summarise(results: Iterable[TrialResult]) -> list[tuple[Outcome, int]]:
    """Return the outcome and talk time of each record; nothing may be refused or incomplete."""
    records = [result for result in results if not isinstance(result, FileNote | NonCallRow)]
    assert [result for result in records if not isinstance(result, ConvertedCall)] == []
    assert [note for each in records for note in each.notes if note.startswith("uncertain")] == []
    return sorted(
        (Outcome(*(each.private[name] for name in Outcome._fields[:3]), each.record.sip_code), talk_ms(each.record))
        for each in records
    )


async def test_four_sources_give_the_same_records(
    database: MariaDB, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(watched_database, "FAILED_CALL_DELAY_S", 0)
    hep_port, count = free_udp_port(), len(OUTCOMES) + FAILED_ATTEMPTS
    hep = parse_hep_settings("hep", {"hep": f"127.0.0.1:{hep_port}", "senders": ["127.0.0.1"]})
    mirroring = asyncio.create_task(sample_calls(hep, ADAPTERS["hep"], wait_s=90, calls_max=count))
    async with network(tmp_path, database, hep_port) as (phone, gateway, sink):
        placed = await asyncio.gather(*(call(phone, gateway, number, []) for number in OUTCOMES if number != TARGET))
        await waiting.until(lambda: len(sink.cdrs) >= count)
        mirrored = await mirroring
    truth = sorted(outcome for outcomes in placed for outcome in outcomes)
    assert {outcome.callee: outcome.sip_code for outcome in truth} == OUTCOMES

    trial = trial_settings(load_agent_config({}, {}, None))
    posted = [FoundDocument(json.dumps(cdr).encode()) for cdr in sink.cdrs]
    with (tmp_path / "calls.pcapng").open("rb") as capture:
        sources = {
            "posted": summarise(convert_documents(ADAPTERS["kamailio"], posted, trial)),
            "database": summarise(
                convert_documents(ADAPTERS["kamailio-acc"], await rows_of(database, tmp_path), trial)
            ),
            "hep": summarise(convert_call(1, each, trial) for each in mirrored.calls),
            "capture": summarise(convert_file(ADAPTERS["pcap"], capture.read, trial)),
        }
    attempts = sorted((cdr["call_id"], cdr["ruri"]) for cdr in sink.cdrs if "failed_attempt" in cdr)
    assert sorted((each.call_id, each.request_uri) for each in mirrored.calls if each.is_attempt) == attempts
    assert len(attempts) == FAILED_ATTEMPTS
    for name, records in sources.items():
        assert [outcome for outcome, _ in records] == truth, name
    for outcome, *records in zip(truth, *sources.values(), strict=True):
        durations = [duration for _, duration in records]
        assert max(durations) - min(durations) <= 1000, (outcome, durations)
        assert all((duration >= 2000) == (outcome.sip_code == 200) for duration in durations), (outcome, durations)
