"""``ledgerctl connect`` writes a working configuration for each kind of source."""

import asyncio
import gc
import json
import shutil
import socket
import time
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace

import pytest
from harness.warm_start import run_program, start_speaking
from typer.testing import CliRunner

from ledger.errors import ConfigError
from ledgerd.cdr.platforms.registry import Adapters
from ledgerd.cli import ledgerctl
from ledgerd.cli.common.extensions import read_export
from ledgerd.setup.config.options import load_agent_config, read_toml
from ledgerd.setup.free_ports import free_ports
from tests.integration.agent.agent_kit import FakeNode, configure, running_agent, serving
from tests.integration.agent.radius_kit import NOW_S, SECRET, radclient, stop
from tests.integration.database_kit import PASSWORD, USER, MariaDB, missing_programs
from tests.integration.platform_tables import TABLES
from tests.kits.waiting import until
from tests.ledgerd.agent.agent_kit import World

CONNECT = ("ledgerd.cli.ledgerctl", "connect")


def utc(ago_s: int) -> str:
    return time.strftime("%Y-%m-%d %H:%M:%S", time.gmtime(NOW_S - ago_s))


def row(number: int) -> str:
    """Return a row of Master.csv."""
    times = f'"{utc(100)}","{utc(90)}","{utc(30)}",70,60'
    identity = f'"DOCUMENTATION","{int(NOW_S) - 100}.{number}",""'
    return f'"","02079460101","+12125550142","out","","PJSIP/1","PJSIP/2","Dial","",{times},"ANSWERED",{identity}\n'


async def test_connect_sets_up_asterisk_from_its_configuration_directory(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """From /etc/asterisk to records on a ledger; a second source keeps what the first wrote."""
    monkeypatch.setattr("ledgerd.agent.sources.watches.POLL_INTERVAL_S", 0.05)
    etc, log = tmp_path / "asterisk", tmp_path / "log" / "cdr-csv"
    etc.mkdir()
    log.mkdir(parents=True)
    (etc / "asterisk.conf").write_text(f"[directories](!)\nastlogdir => {tmp_path}/log\n")
    (etc / "cdr.conf").write_text("[general]\nenable = yes\n[csv]\nusegmtime = yes ; UTC\nloguniqueid = yes\n")
    (log / "Master.csv").write_text(row(1) + row(2))
    node = FakeNode(World(tmp_path / "unused"))
    async with serving(node) as url:
        configure(tmp_path, url)
        found = await asyncio.to_thread(run_program, *CONNECT, etc, "--region", "GB", folder=tmp_path)
        assert (found.returncode, "2 calls, 0 refused" in found.stdout) == (0, True), found.stdout + found.stderr
        assert "quality: 2 of 2 answered calls have no MOS" in found.stdout
        assert "region:" not in found.stdout
        again = await asyncio.to_thread(run_program, *CONNECT, etc, "--region", "IE", folder=tmp_path)
        assert (again.returncode, "--yes to update it" in again.stderr) == (1, True)
        config = load_agent_config(
            {"listen": "127.0.0.1:0", "nodes": url, "reserve_mib": "0", "spool": str(tmp_path / "spool")},
            {},
            tmp_path / "agent.toml",
        )
        async with running_agent(config, read_export) as (agent, _):
            await until(lambda: agent.backlog == 0 and len(node.taken) == 2)
            assert agent.dead_letter_count == 0


def test_a_new_time_zone_replaces_that_of_its_platform_only(tmp_path: Path) -> None:
    (tmp_path / "Master.csv").write_text(row(1))
    (tmp_path / "agent.toml").write_text('[sources.radius]\ntimezone = "Asia/Tokyo"\n')
    for zone in ("Europe/London", "Europe/Vienna"):
        run = run_program(*CONNECT, "Master.csv", "--timezone", zone, "--yes", folder=tmp_path)
        assert run.returncode == 0, run.stderr
    sources = read_toml(tmp_path / "agent.toml")["sources"]
    assert sources == {"radius": {"timezone": "Asia/Tokyo"}, "asterisk": {"timezone": "Europe/Vienna"}}


@pytest.fixture
def mariadb() -> Iterator[MariaDB]:
    if missing := missing_programs(MariaDB):
        pytest.skip(f"not installed: {missing}; ./scripts/test --system installs it")
    server = MariaDB()
    server.start()
    server.add_reader()
    # Now, or the next test is blamed for the sockets that PyMySQL left.
    gc.collect()
    yield server
    server.close()


@pytest.mark.xdist_group("databases")
@pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning")
def test_connect_reads_the_database_url_from_kamailio_cfg(tmp_path: Path, mariadb: MariaDB) -> None:
    """The password comes from kamailio.cfg, and ends in a file that only its owner can read.

    Warnings: PyMySQL leaves the socket of a refused connection to Python, while the server starts.
    """
    table = next(one for one in TABLES if one.source == "kamailio-acc" and not one.is_postgresql)
    mariadb.make_database("kamailio", *table.sql)
    url = f"mysql://{USER}:{PASSWORD.replace(' ', '%20')}@127.0.0.1:{mariadb.port}/kamailio"
    (tmp_path / "kamailio.cfg").write_text(
        f'#!KAMAILIO\n#!define WITH_ACCDB\n#!define DBURL "{url}"\n# modparam("acc", "db_url", "mysql://no/no")\n'
        'loadmodule "acc.so"\n#!ifdef WITH_ACCDB\nmodparam("acc", "db_url", DBURL)\n#!endif\n'
    )
    found = run_program(*CONNECT, "kamailio.cfg", "--timezone", "Europe/Vienna", folder=tmp_path)
    assert found.returncode == 0, found.stdout + found.stderr
    assert "read as" in found.stdout
    assert PASSWORD not in found.stdout + (tmp_path / "agent.toml").read_text()
    (password,) = tmp_path.glob("*-password")
    assert (password.read_text().strip(), oct(password.stat().st_mode)[-3:]) == (PASSWORD, "600")
    load_agent_config({}, {}, tmp_path / "agent.toml")


@pytest.mark.system
@pytest.mark.skipif(shutil.which("radclient") is None, reason="not installed: freeradius-utils")
async def test_connect_previews_radius_calls_without_acknowledging_them(tmp_path: Path) -> None:
    """A device that gets no answer sends its calls again to the agent, which then has them."""
    (tmp_path / "clients").write_text(f"127.0.0.1 {SECRET}\n")
    (port,) = free_ports(1)
    options = ("--senders", tmp_path / "clients", "--wait", "6", "--config", tmp_path / "agent.toml")
    command = start_speaking(*CONNECT, f"radius://127.0.0.1:{port}", *options)
    assert command.stdout is not None
    with command.stdout:
        assert "found the traffic received" in await asyncio.to_thread(command.stdout.readline)
        status, _ = await radclient(port, stop("a@cisco"), SECRET, "-r", "4", wait_s=1)
        shown = await asyncio.to_thread(command.stdout.read)
    assert await asyncio.to_thread(command.wait, 30) == 0, shown
    assert (status, "1 calls, 0 refused" in shown) == (1, True), shown
    watch = load_agent_config({}, {}, tmp_path / "agent.toml").watch
    assert json.loads(json.dumps(watch)) == {
        "radius": {"radius": f"127.0.0.1:{port}", "clients": str(tmp_path / "clients")}
    }


def test_a_hep_port_in_use_is_explained(tmp_path):
    with socket.socket(type=socket.SOCK_DGRAM) as other:
        other.bind(("127.0.0.1", 0))
        place = f"hep://127.0.0.1:{other.getsockname()[1]}"
        result = CliRunner().invoke(
            ledgerctl.app, ["connect", place, "--config", str(tmp_path / "agent.toml"), "--yes"]
        )
    assert isinstance(result.exception, ConfigError)
    assert "the port is in use" in str(result.exception)


@pytest.mark.parametrize("typed", ["y", "n", None])
def test_a_sample_of_the_acc_modules_cdrs_asks_about_ringing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, typed: str | None
) -> None:
    """Its parties have the names of Kamailio's example configuration. None: there is no terminal."""
    times = {"start_time": f"{NOW_S - 90:.3f}", "end_time": f"{NOW_S - 60:.3f}", "duration": "30.000"}
    parties = {"src_user": "+442079460101", "src_domain": "a.test", "dst_ouser": "+12125550142"}
    (tmp_path / "cdrs.jsonl").write_text(json.dumps(times | parties | {"callid": "a", "from_tag": "b"}) + "\n")
    terminal = SimpleNamespace(isatty=lambda: typed is not None)
    monkeypatch.setattr("ledgerd.cli.agent.connect.sys", SimpleNamespace(stdin=terminal, stdout=terminal))
    config = tmp_path / "agent.toml"
    words = ["connect", str(tmp_path / "cdrs.jsonl"), "--config", str(config)]
    result = CliRunner().invoke(ledgerctl.app, words, input=f"{typed}\n")
    assert "missing in" not in result.output
    if typed == "n":
        assert "cdr_start_on_confirmed" in result.exception.hint
        assert not config.exists()
    elif typed == "y":
        assert "+12125550142" in result.output
        assert Adapters(read_toml(config)["sources"]).by_name["kamailio"].answers == {"duration": "talk"}
    else:
        assert "ledgerctl sources answer kamailio talk" in result.output
        assert "sources" not in read_toml(config)


@pytest.mark.parametrize("typed", ["Asia/Tokyo", " asia/tokyo ", "\nTokyo time\n+9\nAsia/Tokyo"])
def test_the_time_zone_is_asked_for_until_it_is_known(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, typed: str
) -> None:
    start = time.gmtime(NOW_S - 86_400)
    row = f"{time.strftime('%F', start)} 12:34:56,+442079460101,+12125550142,65"
    (tmp_path / "calls.csv").write_text(f"Start,Caller,Called,Billsec\n{row}\n")
    terminal = SimpleNamespace(isatty=lambda: True)
    monkeypatch.setattr("ledgerd.cli.agent.connect.sys", SimpleNamespace(stdin=terminal, stdout=terminal))
    words = ["connect", str(tmp_path / "calls.csv"), "--config", str(tmp_path / "agent.toml")]
    result = CliRunner().invoke(ledgerctl.app, words, input=f"{typed}\n")
    assert "03:34:56" in result.output
    assert read_toml(tmp_path / "calls.profile.toml")["timezone"] == "Asia/Tokyo"
