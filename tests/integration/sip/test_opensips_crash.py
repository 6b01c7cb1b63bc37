"""A real OpenSIPS that stores its dialogs as the manual says loses no call in a crash."""

from __future__ import annotations

import os
import re
import signal
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

from ledgerd.intake.cdr.platforms.opensips import make_opensips
from tests.integration.opensips_kit import ROOT, modules, opensips_in, sdp
from tests.integration.proxy_kit import ANSWERS
from tests.processes import children_of, is_gone
from tests.waiting import until

MODULES = modules() or Path("/nowhere")
SCHEMAS = [place for prefix in MODULES.parents if (place := prefix / "share/opensips/sqlite").is_dir()]
pytestmark = [
    pytest.mark.system,
    pytest.mark.skipif(
        not (SCHEMAS and (MODULES / "db_sqlite.so").exists()), reason="OpenSIPS with SQLite is not installed"
    ),
    pytest.mark.xdist_group("sip-lab"),
]


async def test_a_call_that_lasts_through_a_crash_has_its_cdr(tmp_path: Path) -> None:
    """The settings are those of the manual's section "Store dialogs"."""
    database = tmp_path / "dialogs.db"
    section = (ROOT / "docs/connect/opensips.md").read_text().partition("### Store dialogs")[2]
    settings = re.sub(r"/var/lib/\S+\.db", str(database), section.split("```")[1].partition("\n")[2])
    include = 'include_file "ledger.cfg"'
    with closing(sqlite3.connect(database)) as db:
        for name in ("standard", "dialog"):
            db.executescript((SCHEMAS[0] / f"{name}-create.sql").read_text())
        async with opensips_in(tmp_path, change=lambda text: text.replace(include, settings + include)) as proxy:
            dialog, answer = await proxy.exchange.caller.invite("+442079460101", ANSWERS, sdp(9))
            await proxy.exchange._media.pop(dialog.call_id).stop()
            assert answer.status == 200
            confirmed = 4
            await until(lambda: db.execute("SELECT 1 FROM dialog WHERE state = ?", (confirmed,)).fetchall())
            children = children_of(proxy.program.process.pid)
            os.killpg(proxy.program.process.pid, signal.SIGKILL)
            await proxy.program.process.wait()
            await until(lambda: all(map(is_gone, children)))
            await proxy.start()
            await proxy.exchange.caller.bye(dialog)
            await until(proxy.documents, proxy.program.output)
            (call,) = map(make_opensips({}).parse, proxy.documents())
    assert (call.call_id, call.sip_code, call.answer_ms > 0) == (dialog.call_id, 200, True)
