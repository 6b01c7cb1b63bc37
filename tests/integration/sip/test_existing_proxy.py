"""Real calls through proxies that were connected with the lines in docs/connect/kamailio.md."""

import asyncio
import json
import os
import re
import sqlite3
from collections.abc import AsyncIterator
from contextlib import closing
from pathlib import Path

import pytest
from siplab.calls import BUSY, NEVER_ANSWERS
from siplab.places import HERE
from siplab.sip import Callee, Dialog, new_branch

from ledgerd.agent.discovery.source_finder import find_call_source
from ledgerd.cdr.platforms.kamailio.adapter import parse_cdr
from ledgerd.cdr.platforms.parsed_calls import counts_only_from_trunk
from tests.integration.proxy_kit import (
    ANSWERS,
    CALLER,
    CONFIG,
    NEEDS_PROGRAMS,
    Proxy,
    begin,
    dialog_to,
    proxy_with,
)
from tests.integration.sip.existing_kit import check_added_lines, insert_before, refuse, register
from tests.kits.manual import read_section
from tests.kits.waiting import WAIT_S, until

pytestmark = NEEDS_PROGRAMS

STOCK_PATH = Path("/etc/kamailio/kamailio.cfg")
STOCK = STOCK_PATH.read_text() if os.access(STOCK_PATH, os.R_OK) else ""
GUIDE = (CONFIG.parents[1] / "connect" / "kamailio.md").read_text()
SETTINGS, ON_REQUEST, ON_RELAY, OWN_EVENTS, STORED_DIALOGS = re.findall(r"(?ms)^```kamailio\n(.*?)^```", GUIDE)[:5]
(RELAY_ALL,) = re.findall(r"(?m)^if .*rtpengine_manage.*\n", GUIDE)
(ON_REFUSAL,) = re.findall(r"`(\$var\(ledger_sip_code\).*?)`", GUIDE)
(EXTRA_FIELD,) = re.findall(r"`(route\[LEDGER_EXTRA_FIELDS\] .*?)`", GUIDE)
ASSERTED = ("P-Asserted-Identity", "<sip:+33199001234@lab.test>")
UNSENT = "unsent.jsonl"
INCLUDE = 'include_file "ledger.cfg"\n'


@pytest.fixture(autouse=True)
def default_memory(monkeypatch: pytest.MonkeyPatch) -> None:
    """Give Kamailio only its default private memory."""
    monkeypatch.setattr(Proxy, "private_mib", 8)


def connected(original: str, directory: Path, *, first_request_line: str) -> str:
    """Return a configuration with the guide's lines, after checking that at most ten record the calls."""
    settings = re.sub(r'(LEDGER_(INGEST_\w+)) ".*"', r"\1 \2", SETTINGS)
    text = original
    if "\nevent_route[dialog:end] {\n" in original:
        define, start, end, failed = OWN_EVENTS.splitlines(keepends=True)
        settings = define + settings + start + failed
        text = text.replace("[dialog:end] {\n", "[dialog:end] {\n" + end.split()[2] + "\n")
    text = insert_before(text, "request_route {", settings)
    text = insert_before(text, first_request_line, ON_REQUEST)
    text = insert_before(text, "if (!t_relay()) {", ON_RELAY)
    check_added_lines(original, text)
    module, *parameters = STORED_DIALOGS.replace("/var/lib/kamailio", str(directory)).splitlines(keepends=True)
    text = re.sub(r"(?m)^(?=loadmodule \"tm.so\")", module, text, count=1)
    spool = f'#!define LEDGER_UNSENT_FILE "{directory / UNSENT}"\n'
    return text.replace(INCLUDE, "".join([spool, INCLUDE, *parameters]))


async def wait_for_queue(directory: Path) -> None:
    """Wait for the directory that Kamailio creates after its first start. A CDR before that is logged as an error."""
    await until((directory / f"{UNSENT}.queue").is_dir)


def check_connect_and_log(directory: Path) -> None:
    """Check that ``connect`` finds no conflict, and that Kamailio logged no error."""
    source = find_call_source(str(directory), "UTC")
    assert source.watch == {"kamailio-unsent": {"source": "kamailio", "follow": str(directory / UNSENT)}}
    assert re.findall(r".*(?:ERROR|CRITICAL|ALERT).*", (directory / "kamailio.log").read_text("utf-8", "replace")) == []


async def cdrs_of(proxy: Proxy, dialog: Dialog, count: int = 1) -> list[dict[str, str]]:
    def own() -> list[dict[str, str]]:
        return [cdr for cdr in proxy.sink.cdrs if cdr["call_id"] == dialog.call_id]

    await until(lambda: len(own()) >= count)
    return own()


@pytest.fixture
async def stock(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[tuple[Proxy, Path]]:
    """Debian's configuration on loopback, with three registered numbers."""
    if "route[REQINIT]" not in STOCK:
        pytest.skip("Debian's kamailio.cfg is not installed")
    # A short name, because Kamailio puts its Unix sockets there.
    directory = tmp_path_factory.mktemp("k")
    # At the end, where no comment or conditional can hide them: without listen, Kamailio binds every interface.
    original = f'{STOCK}\nlisten=LISTEN_ON\nauto_aliases=no\nalias="lab.test"\n'
    config = directory / "own.cfg"
    config.write_text(connected(original, directory, first_request_line="route(NATDETECT);"))
    async with proxy_with(directory, config=config) as proxy:
        for number in (ANSWERS, BUSY, NEVER_ANSWERS):
            await register(proxy.far, number)
        await wait_for_queue(directory)
        yield proxy, directory


async def test_debians_configuration_records_calls(stock: tuple[Proxy, Path]) -> None:
    proxy, directory = stock
    answered, _ = await proxy.near.invite(CALLER, ANSWERS, 9)
    await proxy.far.bye(proxy.far.dialogs[answered.call_id])
    busy, _ = await proxy.near.invite(CALLER, BUSY, 9)
    cancelled, _ = await proxy.near.invite(CALLER, NEVER_ANSWERS, 9, cancel_after_s=0)
    # More than Kamailio's default buffer holds, once it is escaped.
    long_headers = [(name, "\x01" * 500) for name in ("Diversion", "History-Info", "Referred-By")]
    oversized, _ = await proxy.near.invite(CALLER, ANSWERS, 9, headers=long_headers)
    await proxy.near.bye(oversized)
    proxy.media += proxy.exchange._media.values()

    calls = [parse_cdr((await cdrs_of(proxy, dialog))[0]) for dialog in (answered, busy, cancelled, oversized)]
    assert [(call.sip_code, call.released_by.name, call.answer_ms > 0, call.notes) for call in calls] == [
        (200, "CALLEE", True, ()),
        (486, "CALLEE", False, ()),
        (487, "CALLER", False, ()),
        (200, "CALLER", True, ()),
    ]
    assert (calls[0].caller, calls[0].callee) == (f"sip:{CALLER}@lab.test", f"sip:{ANSWERS}@lab.test")
    assert len(proxy.sink.cdrs) == 4
    assert "ACC: transaction answered" in (directory / "kamailio.log").read_text("utf-8", "replace")
    check_connect_and_log(directory)

    # A backlog of more CDRs than the default loop limit, and of many times the default buffer.
    proxy.sink.refuse = 1
    backlog = await asyncio.gather(*(proxy.near.invite(CALLER, BUSY, 9) for _ in range(120)))

    def unsent() -> list[str]:
        *lines, _ = (directory / UNSENT).read_text().split("\n") if (directory / UNSENT).exists() else [""]
        return [cdr["call_id"] for line in lines if line for cdr in json.loads(line)]

    await until(lambda: len(unsent()) + len(proxy.sink.cdrs[4:]) >= len(backlog))
    delivered = [cdr["call_id"] for cdr in proxy.sink.cdrs[4:]]
    assert unsent()
    assert sorted(unsent() + delivered) == sorted(dialog.call_id for dialog, _ in backlog)


async def test_debians_configuration_records_its_own_rejections(stock: tuple[Proxy, Path]) -> None:
    """Its 404 is sent in a transaction, and its 403 statelessly, so again for a retransmission."""
    proxy, directory = stock
    unknown, response = await proxy.near.invite(CALLER, "+442079460999", 9, headers=[ASSERTED])
    foreign, branch = dialog_to("+442079460998"), new_branch()
    foreign.target = "sip:+442079460998@127.0.0.1:9"
    for _ in range(2):
        proxy.near.send(proxy.near.request("INVITE", foreign, branch))
    await cdrs_of(proxy, foreign)
    busy, _ = await proxy.near.invite(CALLER, BUSY, 9)
    await cdrs_of(proxy, busy)

    calls = [parse_cdr(cdr) for dialog in (unknown, foreign, busy) for cdr in await cdrs_of(proxy, dialog)]
    assert response.status == 404
    assert [(call.sip_code, counts_only_from_trunk(call), call.source_address, call.notes) for call in calls] == [
        (404, True, "127.0.0.1", ()),
        (403, True, "127.0.0.1", ()),
        (486, False, "127.0.0.1", ()),
    ]
    assert (calls[0].caller, calls[0].callee) == ("sip:+33199001234@lab.test", "sip:+442079460999@lab.test")
    assert not any(note.startswith("rejections") for note in find_call_source(str(directory), "UTC").notes)
    check_connect_and_log(directory)


async def test_debians_configuration_relays_all_calls_with_the_printed_lines(
    tmp_path_factory: pytest.TempPathFactory,
) -> None:
    directory = tmp_path_factory.mktemp("k")
    config = with_stored_dialogs(directory)
    (directory / "ledger.cfg").write_text(CONFIG.with_name("ledger.cfg").read_text())

    def advice() -> list[str]:
        return [
            line.strip() + "\n" for note in find_call_source(str(config), "UTC").notes for line in note.split("\n")[1:]
        ]

    config.write_text(config.read_text().replace("#!KAMAILIO\n", "".join(["#!KAMAILIO\n", *advice()]), 1))
    assert advice() == [RELAY_ALL]
    text = insert_before(config.read_text(), "if (!(isflagset(FLT_NATS) || isbflagset(FLB_NATB))) return;", RELAY_ALL)
    # The test has its own relay, and its phones are not behind NAT.
    text = text.replace('"udp:127.0.0.1:2223"', "RTPENGINE_SOCK")
    config.write_text(text.replace('nat_uac_test("19")', "0 == 1"))
    assert advice() == []
    async with proxy_with(directory, config=config) as proxy:
        await register(proxy.far, ANSWERS)
        dialog = await begin(proxy)
        await proxy.talk(dialog)
        await proxy.near.bye(dialog)
        (cdr,) = await cdrs_of(proxy, dialog)
    assert float(cdr["mos_avg"]) > 1


def module_figures() -> dict[str, str]:
    """Return the CDR's name for each parameter of Kamailio's rtpengine module that reports a figure."""
    figures = {"": "mos_{}", "_packetloss": "loss_{}", "_jitter": "jitter_{}", "_roundtrip": "rtt_{}"}
    figures["_roundtrip_leg"] = "rtt_leg_{}"
    return {
        f"mos_{reading}{figure}{side}_pv": name.format(reading.replace("average", "avg")) + side.lower()
        for side in ("", "_A", "_B")
        for reading in ("min", "max", "average")
        for figure, name in (
            figures | ({"_samples": "mos_samples"} if reading == "average" else {"_at": "mos_{}_at"})
        ).items()
    }


@pytest.fixture
async def wholesale(tmp_path: Path) -> AsyncIterator[Proxy]:
    """A proxy with its own dispatcher, uac, dialog and acc. Its first gateway rejects every call."""
    parameters = [f'modparam("rtpengine", "{key}", "$dlg_var({name})")\n' for key, name in module_figures().items()]
    fields = ";".join(f"{name}=$dlg_var({name})" for name in ("from", *module_figures().values()))
    parameters.append(f'modparam("acc", "cdr_extra", "{fields}")\n')
    original = insert_before(
        Path(__file__).with_name("existing_proxy.cfg").read_text(), "# The test", "".join(parameters)
    )
    text = connected(original, tmp_path, first_request_line='if (is_method("CANCEL")) {')
    text = insert_before(text, 'sl_send_reply("503"', f'$dlg_var(lrn) = "2025550000"; {ON_REFUSAL}\n')
    text = insert_before(text, "uac_replace_from", '$dlg_var(lrn) = "2025550000";\n')
    (tmp_path / "own.cfg").write_text(f"{text}{EXTRA_FIELD}\n")
    gateways, first = tmp_path / "dispatcher.list", Callee(("127.0.0.1", 0), refuse)

    class WithGateways(Proxy):
        async def start(self) -> None:
            first.proxy = self.far.proxy
            rows = [
                f"1 sip:127.0.0.1:{first.port} 0 20 prefix=9901\n",
                f"1 sip:127.0.0.1:{self.far.port} 0 10 prefix=+\n",
            ]
            gateways.write_text("".join(rows))
            await super().start()

    await first.open()
    proxy = WithGateways(tmp_path, {"GATEWAYS": f'"{gateways}"'}, tmp_path / "own.cfg")
    try:
        await proxy.open()
        await wait_for_queue(tmp_path)
        yield proxy
    finally:
        first.close()
        await proxy.close()


async def test_proxy_with_its_own_modules_records_calls_and_keeps_working(wholesale: Proxy, tmp_path: Path) -> None:
    proxy = wholesale
    dialog = await begin(proxy)
    ringing = asyncio.create_task(proxy.near.invite("limited", NEVER_ANSWERS, 9))
    await until(lambda: len(proxy.far.invites) == 2)
    refused, response = await proxy.near.invite("limited", ANSWERS, 9)
    proxy.far._answer(list(proxy.far.invites.values())[1], proxy.far.proxy, 480, "Temporarily Unavailable")
    unavailable, _ = await ringing
    await proxy.talk(dialog)
    for session in proxy.media:
        await session.stop()
    await proxy.exchange._ask_when_counted(dialog.call_id)
    await proxy.near.bye(dialog)

    attempt, cdr = await cdrs_of(proxy, dialog, 2)
    assert (attempt["failed_attempt"], attempt["sip_code"]) == ("1", "503")
    assert attempt["ruri"] == f"sip:9901{ANSWERS[1:]}@lab.test"
    assert (cdr["sip_code"], cdr["dst_port"], cdr["from"]) == ("200", str(proxy.far.port), f"sip:{CALLER}@lab.test")
    assert attempt["lrn"] == cdr["lrn"] == "2025550000"
    assert [int(cdr[f"packets_{side}"]) for side in "ab"] == [session.packets_sent for session in proxy.media]
    assert [cdr["sip_code"] for cdr in await cdrs_of(proxy, unavailable, 2)] == ["503", "480"]
    assert [response.status] == [parse_cdr(cdr).sip_code for cdr in await cdrs_of(proxy, refused)] == [503]

    # The proxy's own features are unchanged.
    assert "sip:+442079460999@carrier.test" in proxy.far.invites[dialog.call_id].one("From")
    log = tmp_path / "kamailio.log"
    await until(lambda: "start_time=" in log.read_text())
    assert ("own reply route" in log.read_text(), "own event route: account 7" in log.read_text()) == (True, True)
    (line,) = re.findall(r"start_time=.*", log.read_text())
    own_cdr = dict(pair.split("=") for pair in line.split("; "))
    assert own_cdr["from"] == "account 7"
    check_connect_and_log(tmp_path)

    # Each figure equals the one that Kamailio's rtpengine module calculated, and is documented.
    figures = cdr | dict(pair.split("=") for pair in cdr["mos_more"].split(";"))
    names = module_figures().values()
    assert len(set(names)) == 54
    assert float(cdr["mos_avg_a"]) < float(cdr["mos_avg_b"])
    # If both sides have the same extreme MOS, either may stand for the call.
    ties = [kind for kind in ("min", "max") if cdr[f"mos_{kind}_a"] == cdr[f"mos_{kind}_b"]]
    compared = [name for name in names if name.endswith(("_a", "_b")) or not any(kind in name for kind in ties)]
    assert {name: figures[name] for name in compared} == {name: own_cdr[name] for name in compared}
    assert [name for name in figures if f"`{name}`" not in read_section("cdr-fields", "Kamailio")] == []
    assert parse_cdr(cdr).notes == ()


MINIMAL = """#!KAMAILIO
import_file "kamailio-local.cfg"
listen=LISTEN_ON
auto_aliases=no
children=2
loadmodule "tm.so"
loadmodule "sl.so"
loadmodule "rr.so"
loadmodule "pv.so"
loadmodule "dialog.so"
#!ifdef KAMAILIO_5
modparam("dialog", "dlg_flag", 4)
#!endif
modparam("dialog", "default_timeout", 1)
request_route {
    if ($rm == "OPTIONS") { sl_send_reply("200", "OK"); exit; }
    if ($rm == "CANCEL") { t_relay(); exit; }
    t_check_trans();
    if ($tt == $null) {
        record_route();
        setflag(4);
        $du = DOWNSTREAM;
        if ($rU =~ "^silent") { $du = "sip:127.0.0.1:" + SILENT_PORT; t_set_fr(0, 4000); }
    } else if (!loose_route()) {
        exit;
    }
    if (!t_relay()) {
        sl_reply_error();
    }
}
"""


async def test_calls_that_end_without_a_message_are_recorded(tmp_path: Path) -> None:
    """A gateway never responds, the caller cancels a call to it, and the BYE of an answered call is lost."""
    config = tmp_path / "own.cfg"
    config.write_text(connected(MINIMAL, tmp_path, first_request_line='if ($rm == "CANCEL")'))
    with HERE.udp() as silent:
        async with proxy_with(tmp_path, {"SILENT_PORT": f'"{silent.getsockname()[1]}"'}, config) as proxy:
            timed_out, cancelled, branch = dialog_to("silent1"), dialog_to("silent2"), new_branch()
            proxy.near.send(proxy.near.request("INVITE", timed_out, new_branch()))
            proxy.near.send(proxy.near.request("INVITE", cancelled, branch))
            # The INVITE has a transaction once it has been sent on.
            silent.settimeout(WAIT_S)
            while cancelled.call_id.encode() not in await asyncio.to_thread(silent.recv, 65_536):
                pass
            proxy.near.send(proxy.near.request("CANCEL", cancelled, branch))
            without_bye, _ = await proxy.near.invite(CALLER, ANSWERS, 9)
            proxy.media += proxy.exchange._media.values()
            calls = [parse_cdr((await cdrs_of(proxy, dialog))[0]) for dialog in (timed_out, cancelled, without_bye)]
    assert [(call.sip_code, call.released_by.name) for call in calls] == [
        (408, "NETWORK"),
        (487, "CALLER"),
        (200, "NETWORK"),
    ]
    assert (calls[2].q850_cause, calls[2].end_ms > calls[2].answer_ms) == (102, True)


def with_stored_dialogs(directory: Path, more: str = "") -> Path:
    """Return Debian's configuration with the guide's lines, including those that store dialogs."""
    if "route[REQINIT]" not in STOCK:
        pytest.skip("Debian's kamailio.cfg is not installed")
    original = f'{STOCK}\nlisten=LISTEN_ON\nauto_aliases=no\nalias="lab.test"\n'
    text = connected(original, directory, first_request_line="route(NATDETECT);")
    (directory / "own.cfg").write_text(insert_before(text, "request_route {", more))
    return directory / "own.cfg"


async def test_calls_in_progress_outlive_restarts(tmp_path_factory: pytest.TempPathFactory) -> None:
    directory = tmp_path_factory.mktemp("k")
    async with proxy_with(directory, config=with_stored_dialogs(directory)) as proxy:
        await register(proxy.far, ANSWERS)
        dialogs = [(await proxy.near.invite(CALLER, ANSWERS, 9))[0] for _ in range(3)]
        proxy.media += proxy.exchange._media.values()
        with closing(sqlite3.connect(directory / "dialogs.db")) as db:
            await until(lambda: db.execute("SELECT count(*) FROM dialog WHERE state = 4").fetchone() == (len(dialogs),))
        for dialog in dialogs:
            await proxy.restart()
            await proxy.near.bye(dialog)
            call = await proxy.cdr(dialog)
            assert (call.released_by.name, call.q850_cause, call.callee) == ("CALLER", 16, f"sip:{ANSWERS}@lab.test")
        assert len(proxy.sink.cdrs) >= len(dialogs)
        assert not any("lost_at_restart" in cdr for cdr in proxy.sink.cdrs)


async def test_a_lost_bye_is_reported_with_cause_102(tmp_path_factory: pytest.TempPathFactory) -> None:
    directory = tmp_path_factory.mktemp("k")
    config = with_stored_dialogs(directory, 'modparam("dialog", "default_timeout", 2)\n')
    async with proxy_with(directory, config=config) as proxy:
        await register(proxy.far, ANSWERS)
        dialog, _ = await proxy.near.invite(CALLER, ANSWERS, 9)
        proxy.media += proxy.exchange._media.values()
        call = await proxy.cdr(dialog)
    assert (call.released_by.name, call.q850_cause) == ("NETWORK", 102)
