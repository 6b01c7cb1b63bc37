"""Real calls through OpenSIPS proxies that were connected with the lines in docs/connect/opensips.md.

OPENSIPS_STOCK names the configuration that comes with OpenSIPS, if it is not in /etc/opensips.
"""

import asyncio
import json
import os
import re
from pathlib import Path

import pytest
from siplab.calls import ANSWERS, BUSY, CALLER, NEVER_ANSWERS, Plan
from siplab.sip import Callee

from ledgerd.agent.discovery.source_finder import find_call_source
from ledgerd.cdr.platforms.opensips import make_opensips
from tests.integration.opensips_kit import CONFIG, OpenSips, modules
from tests.integration.sip.existing_kit import check_added_lines, insert_before, refuse, register
from tests.kits.waiting import until

pytestmark = [
    pytest.mark.system,
    pytest.mark.skipif(modules() is None, reason="OpenSIPS is not installed"),
    pytest.mark.xdist_group("sip-lab"),
]

STOCK_PATH = Path(os.environ.get("OPENSIPS_STOCK", "/etc/opensips/opensips.cfg"))
STOCK = STOCK_PATH.read_text() if os.access(STOCK_PATH, os.R_OK) else ""
OWN = Path(__file__).with_name("existing_opensips.cfg").read_text()
GUIDE = (CONFIG.parents[1] / "connect" / "opensips.md").read_text()
(INCLUDE,) = (block for block in re.findall(r"(?ms)^```opensips\n(.*?)^```", GUIDE) if "include_file" in block)
(STORED_DIALOGS,) = (block for block in re.findall(r"(?ms)^```opensips\n(.*?)^```", GUIDE) if "db_mode" in block)
(ON_REFUSAL,) = re.findall(r"`(route\(LEDGER_REFUSED.*?)`", GUIDE)


def connected(original: str, main_route: str, **anchors: str) -> str:
    """Return a configuration with the guide's lines. anchors: the line that follows each route call."""
    missing = "".join(line for line in INCLUDE.splitlines(keepends=True) if line not in original)
    text = insert_before(original, main_route, missing)
    for name, anchor in anchors.items():
        line = f"route(LEDGER_{name});"
        assert f"| `{line}` |" in GUIDE
        text = insert_before(text, anchor, f"{line}\n")
    check_added_lines(original, text)
    module, *parameters = STORED_DIALOGS.splitlines(keepends=True)
    text = text.replace("\nloadmodule", f"\n{module}loadmodule", 1)
    return insert_before(text, "startup_route", "".join(parameters))


def check_connect_and_log(proxy: OpenSips) -> None:
    assert find_call_source(str(proxy.cdrs.parent), "UTC").watch["opensips"]["follow"] == str(proxy.cdrs)
    assert re.findall(r".*(?:ERROR|CRITICAL).*", proxy.program.output()) == []


@pytest.mark.skipif("per_branch_ops" not in STOCK, reason="the stock opensips.cfg is not installed")
async def test_stock_configuration_records_calls(tmp_path: Path) -> None:
    original = re.sub(r"(?m)^(stderror|syslog)_enabled=.*", "", STOCK)
    config = connected(
        original,
        "route{",
        REQUEST="if (has_totag()) {",
        CALL="if (!t_relay()) {",
        BRANCH='xlog("new branch',
        REPLY='xlog("incoming reply',
        FAILURE="if (t_was_cancelled()) {",
    )
    # The stock configuration does not answer the lab's OPTIONS.
    config = insert_before(config, "if (!mf_process", 'if (is_method("OPTIONS")) { send_reply(200, "OK"); exit; }\n')
    proxy = OpenSips(tmp_path, ['alias="lab.test"', "auto_aliases=no"], config, is_own=True)
    try:
        await proxy.open()
        caller, callee = proxy.exchange.caller, proxy.exchange.callee
        for number in (ANSWERS, BUSY, NEVER_ANSWERS):
            await register(callee, number)
        answered, _ = await caller.invite(CALLER, ANSWERS, 9)
        await proxy.exchange._media[answered.call_id].stop()
        await callee.bye(callee.dialogs[answered.call_id])
        await caller.invite(CALLER, BUSY, 9)
        await caller.invite(CALLER, NEVER_ANSWERS, 9, cancel_after_s=0)
        await until(lambda: len(proxy.documents()) >= 3)
        check_connect_and_log(proxy)
    finally:
        await proxy.close()
    calls = [make_opensips({}).parse(line) for line in proxy.documents()]
    assert sorted((call.sip_code, call.released_by.name, call.notes) for call in calls) == [
        (200, "CALLEE", ()),
        (486, "CALLEE", ()),
        (487, "CALLER", ()),
    ]
    # Its own accounting still has one row for the INVITE and one for the BYE.
    assert re.findall(r"ACC: transaction answered: .*?method=(\w+)", proxy.program.output()) == ["INVITE", "BYE"]


def write_gateways(directory: Path, ports: list[int]) -> None:
    directory.mkdir()
    (directory / "version").write_text("table_name(string) table_version(int)\ndispatcher:9\n")
    columns = "id(int,auto) setid(int) destination(string) socket(string,null) state(int) probe_mode(int) "
    columns += "weight(string) priority(int) attrs(string,null) description(string,null)\n"
    rows = [f"{index}:1:sip\\:127.0.0.1\\:{port}::0:0:1:{10 - index}::\n" for index, port in enumerate(ports, 1)]
    (directory / "dispatcher").write_text(columns + "".join(rows))


async def test_proxy_with_its_own_modules_records_calls_and_keeps_working(tmp_path: Path) -> None:
    config = connected(
        OWN.replace("DATABASE", str(tmp_path / "db")),
        "route {",
        REQUEST="if (has_totag()) {",
        QUALITY="if (has_totag()) {",
        CALL="if (!t_relay()) {",
        BRANCH='"own branch route',
        REPLY="if (has_body_part(",
        FAILURE="# after the last attempt",
    )
    first = Callee(("127.0.0.1", 0), refuse)

    class WithGateways(OpenSips):
        async def start(self) -> None:
            first.proxy = self.exchange.callee.proxy
            write_gateways(tmp_path / "db", [first.port, self.exchange.callee.port])
            await super().start()

    await first.open()
    proxy = WithGateways(tmp_path, [], insert_before(config, "send_reply(503", f"{ON_REFUSAL}\n"), is_own=True)
    try:
        await proxy.open()
        placing = asyncio.create_task(proxy.exchange.place(Plan("answered", talk_s=3)))
        await until(lambda: proxy.exchange.callee.invites)
        _, refusal = await proxy.exchange.caller.invite(CALLER, ANSWERS, 9)
        made = await placing
        await until(lambda: len(proxy.documents()) >= 3)
        check_connect_and_log(proxy)
    finally:
        first.close()
        await proxy.close()
    cdrs = [json.loads(line) for line in proxy.documents()]
    attempt, call = (make_opensips({}).parse(json.dumps(cdr).encode()) for cdr in cdrs if cdr["callid"] == made.call_id)
    assert (attempt.is_attempt, attempt.sip_code, call.sip_code) == (True, 503, 200)
    assert (call.caller, call.caller_packets, bool(call.qualities)) == (
        f"sip:{CALLER}@lab.test",
        made.caller_packets,
        True,
    )
    assert [int(cdr["sip_code"]) for cdr in cdrs if cdr["callid"] != made.call_id] == [refusal.status] == [503]
    assert "sip:+442079460999@carrier.test" in proxy.exchange.callee.invites[made.call_id].one("From")
    assert re.search(r"ACC: transaction answered: .*method=INVITE.*from=account 7", proxy.program.output())
