"""Debian's Kamailio records its calls on a new node, after ``ledgerctl connect`` and the steps that it prints."""

import asyncio
import os
import re
from pathlib import Path

import pytest
from typer.testing import CliRunner

from ledgerd.agent.discovery import include_checks, kamailio_edits
from ledgerd.cli import ledgerctl
from tests.integration.node.joined_kit import JoinedNode
from tests.integration.proxy_kit import ANSWERS, CALLER, NEEDS_PROGRAMS, Proxy, proxy_with
from tests.integration.sip.existing_kit import register
from tests.kits.waiting import until

pytestmark = NEEDS_PROGRAMS

STOCK_PATH = Path("/etc/kamailio/kamailio.cfg")
STOCK = STOCK_PATH.read_text() if os.access(STOCK_PATH, os.R_OK) else ""
EDIT = re.compile(r"(?m)^\d+\. In (\S+), above line (\d+), `(.*)`, add:\n((?: {7}.*\n)+)")


def ctl(*words):
    return CliRunner().invoke(ledgerctl.app, list(map(str, words)))


def follow_steps(printed):
    """Edit the files in the order of the steps, and write ledger.cfg."""
    edits = EDIT.findall(printed)
    assert len(edits) == 4, printed
    for file, number, text, added in edits:
        lines = Path(file).read_text().splitlines(keepends=True)
        assert text in lines[int(number) - 1]
        lines.insert(int(number) - 1, re.sub(r"(?m)^ {7}", "", added))
        Path(file).write_text("".join(lines))
    name, file = re.search(r"ledgerctl template (\S+) > (\S+)", printed).groups()
    Path(file).write_text(ctl("template", name).stdout)


async def call(proxy):
    dialog, answer = await proxy.near.invite(CALLER, ANSWERS, 9)
    assert answer.status == 200
    await proxy.near.bye(dialog)
    proxy.media.append(proxy.exchange._media[dialog.call_id])


async def test_calls_are_recorded_also_while_the_node_is_down(tmp_path, tmp_path_factory, monkeypatch):
    if "route[REQINIT]" not in STOCK:
        pytest.skip("Debian's kamailio.cfg is not installed")
    # A short name, because Kamailio puts its Unix sockets there.
    folder = tmp_path_factory.mktemp("k")
    config = tmp_path / "kamailio.cfg"
    unsent = folder / "spool/unsent.jsonl"
    # Only the address and the paths differ from an installation's.
    local = f'#!define LEDGER_UNSENT_FILE "{unsent}"\n#!define LEDGER_UNSENT_S 1\n'
    stock = STOCK.replace("\n", f"\n{local}", 1)
    config.write_text(f'{stock}\nlisten=LISTEN_ON\nauto_aliases=no\nalias="lab.test"\n')
    monkeypatch.setattr(include_checks, "STATE_DIRECTORY", folder)
    monkeypatch.setattr(Proxy, "private_mib", 8)
    assert f'LEDGER_UNSENT_FILE "{kamailio_edits.UNSENT_FILE}"' in ctl("template", "kamailio/ledger.cfg").stdout

    with await asyncio.to_thread(JoinedNode, tmp_path) as node:
        first = ctl("connect", config, "--region", "GB", "--home", node.home)
        assert "does not record calls yet" in str(first.exception)
        assert f"ledgerd --config {node.home}/node.toml" in first.stdout
        follow_steps(first.stdout)
        second = ctl("connect", config, "--home", node.home)
        assert (second.exit_code, "1. " in second.stdout) == (0, False), (second.output, second.exception)
        assert [each.split()[1] for each in node.succeed("token", "list").splitlines() if "platform" in each] == ["cdr"]

        await asyncio.to_thread(node.start)
        async with proxy_with(folder, config=config) as proxy:
            await register(proxy.far, ANSWERS)
            await call(proxy)
            await asyncio.to_thread(node.wait_for_records, 1)
            assert "delivered 1 CDRs, HTTP 202" in (folder / "kamailio.log").read_text("utf-8", "replace")

            node.kill()
            await call(proxy)
            await call(proxy)
            await until(lambda: unsent.read_text().count('"call_id"') == 2)
            await asyncio.to_thread(node.start)
            records = await asyncio.to_thread(node.wait_for_records, 3)
    assert [record["sip_code"] for record in records] == [200] * 3
