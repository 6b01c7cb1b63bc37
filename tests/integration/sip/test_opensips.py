"""Real calls through a real OpenSIPS: its CDRs are in the file that the agent follows, whatever happens meanwhile."""

import asyncio
import json
import re
import time
from collections.abc import Callable
from pathlib import Path

import pytest

from ledger.cdr import Leg
from ledgerd.cdr.platforms.opensips import make_opensips
from ledgerd.records.builder import private_fields
from tests.integration.opensips_kit import (
    BUSY,
    WAIT_S,
    Dialog,
    Plan,
    ask_rtpengine,
    edited,
    modules,
    new_branch,
    opensips_in,
    plans,
    reply,
    sdp,
)
from tests.integration.proxy_kit import ANSWERS, browser_offer, check_browser_call, dialog_to, uri_of
from tests.integration.stub_node import TOKEN, StubNode
from tests.kits.waiting import until

pytestmark = [
    pytest.mark.system,
    pytest.mark.skipif(modules() is None, reason="OpenSIPS is not installed"),
    pytest.mark.xdist_group("sip-lab"),
]
BUSY_CALLS = [Plan("busy", callee=BUSY) for _ in range(8)]


async def test_every_call_has_its_cdr(tmp_path: Path) -> None:
    async with opensips_in(tmp_path) as proxy:
        outcomes = {call.call_id: call for call in await proxy.call(plans(2))}
        found = [make_opensips({}).parse(line) for line in proxy.documents()]
    assert "ERROR" not in proxy.program.output()
    assert sorted(call.call_id for call in found) == sorted(outcomes)
    for call in found:
        made = outcomes[call.call_id]
        assert (call.sip_code, call.from_tag, call.to_tag) == (made.status, made.from_tag, made.to_tag)
        assert (call.answer_ms > 0) == (made.status == 200)
        assert bool(call.qualities) == (made.kind == "answered")
        if made.status == 200:
            assert call.released_by.name.lower() == made.ended_by
            assert (call.codec, call.q850_cause) == ("PCMA", 16)
            assert (call.caller_packets, call.caller_octets) == (made.caller_packets, 160 * made.caller_packets)
            assert (call.callee_packets, call.callee_octets) == (made.callee_packets, 160 * made.callee_packets)


async def test_cdr_parties_are_the_asserted_caller_and_the_request_uri(tmp_path: Path) -> None:
    async with opensips_in(tmp_path) as proxy:
        phone = proxy.exchange.caller
        dialog = Dialog(
            "parties", "<sip:205@pbx.test>;tag=1", "<sip:+442079460101@lab.test>", f"sip:{BUSY}@lab.test", []
        )
        branch = new_branch()
        invite = phone.request("INVITE", dialog, branch, sdp(9))
        invite.headers += [("P-Asserted-Identity", "<sip:+442071838750@lab.test>"), ("Privacy", "id")]
        dialog.remote = (await phone.final(invite, branch)).one("To")
        phone.send(phone.request("ACK", dialog, branch))
        await until(proxy.documents)
        (line,) = proxy.documents()
    private = private_fields(make_opensips({}).parse(line))
    assert (private["caller"], private["callee"]) == ("+442071838750", BUSY)
    assert [json.loads(line)[name] for name in ("shown", "privacy")] == ["sip:205@pbx.test", "id"]


async def test_second_forked_answer_does_not_disturb_the_first_call(tmp_path: Path) -> None:
    async with opensips_in(tmp_path) as proxy:
        caller, callee = proxy.exchange.caller, proxy.exchange.callee
        dialog, _ = await caller.invite("+442071838750", "+12025550123", 9)
        second = reply(callee.invites[dialog.call_id], 200, "OK", tag="second", body=sdp(9), contact=callee.contact)
        callee.send(second)
        await asyncio.sleep(0.3)
        other = Dialog(dialog.call_id, dialog.local, second.one("To"), dialog.target, dialog.routes, dialog.cseq)
        caller.send(caller.request("ACK", other, new_branch()))
        await caller.bye(other)
        await asyncio.sleep(0.3)
        assert proxy.documents() == []
        assert ask_rtpengine(proxy._control, dialog.call_id)["result"] == "ok"
        await caller.bye(dialog)
        await until(proxy.documents)
        (line,) = proxy.documents()
        await proxy.exchange._media[dialog.call_id].stop()
    assert make_opensips({}).parse(line).released_by.name == "CALLER"


async def test_cdr_says_to_whom_a_call_was_transferred(tmp_path: Path) -> None:
    target = "<sip:+4930901820@lab.test>"
    async with opensips_in(tmp_path) as proxy:
        caller, callee = proxy.exchange.caller, proxy.exchange.callee
        dialog, _ = await caller.invite("+442071838750", ANSWERS, 9)
        own = callee.dialogs[dialog.call_id]
        own.cseq += 1
        refer = callee.request("REFER", own, new_branch())
        refer.headers.append(("Refer-To", target))
        callee.send(refer)
        await asyncio.sleep(0.3)
        await caller.bye(dialog)
        await until(proxy.documents)
        await proxy.exchange._media[dialog.call_id].stop()
        (line,) = proxy.documents()
    assert json.loads(line)["refer_to"] == target


async def test_call_without_a_bye_has_a_cdr(tmp_path: Path) -> None:
    """OpenSIPS ends it after default_timeout. The caller is a browser."""

    def change(text: str) -> str:
        return edited(text, {'"default_timeout", 14400': '"default_timeout", 2'})

    async with opensips_in(tmp_path, change=change) as proxy:
        caller, dialog, branch = proxy.exchange.caller, dialog_to(ANSWERS), new_branch()
        caller.ended[dialog.call_id] = dialog.ended
        answer = await caller.final(caller.request("INVITE", dialog, branch, browser_offer()), branch)
        check_browser_call(proxy.exchange.callee.invites[dialog.call_id].body, answer.body)
        dialog.remote, dialog.target = answer.one("To"), uri_of(answer.one("Contact"))
        dialog.routes = answer.all("Record-Route")
        caller.send(caller.request("ACK", dialog, new_branch()))
        await until(proxy.documents)
        await proxy.exchange._media[dialog.call_id].stop()
        (line,) = proxy.documents()
    call = make_opensips({}).parse(line)
    assert (call.sip_code, call.q850_cause, call.released_by.name) == (200, 102, "NETWORK")
    assert 1_000 < call.end_ms - call.answer_ms < 4_000


async def test_restarts_and_rotations_lose_no_cdr(tmp_path: Path) -> None:
    """Nobody reads the file meanwhile. Each worker has it open by itself, and turns to the new one when told."""
    async with opensips_in(tmp_path) as proxy:
        made = await proxy.call(BUSY_CALLS)
        await proxy.stop()
        await proxy.start()
        made += await proxy.call(BUSY_CALLS)
        old = proxy.cdrs.rename(f"{proxy.cdrs}.1")
        made += await proxy.call(BUSY_CALLS)
        await asyncio.to_thread(proxy.fifo.write_text, rotation(proxy.cdrs))
        await asyncio.sleep(0.5)
        size = old.stat().st_size
        made += await proxy.call(BUSY_CALLS)
        assert old.stat().st_size == size
        assert sorted(proxy.call_ids()) == sorted(call.call_id for call in made)


def rotation(file: Path) -> str:
    """Return what the document has logrotate write into OpenSIPS's fifo."""
    document = (Path(__file__).parents[3] / "docs" / "connect" / "opensips.md").read_text()
    found = re.search(r"echo '([^']+)' > /run/opensips/opensips_fifo", document)
    assert found
    return found[1].replace("/var/spool/opensips/cdrs.jsonl", str(file)) + "\n"


def asking(node: StubNode, carrier: str, folder: Path) -> Callable[[str], str]:
    """Return what makes a configuration ask a node, as the document has it. carrier: where others' calls are from."""
    calls = (Path(__file__).parents[3] / "docs" / "opensips" / "calls.cfg").read_text()
    edits = {r"http://127\.0\.0\.1:8081/v1/calls": f"{node.url}/v1/calls", "=s:TOKEN": f"=s:{TOKEN}"}
    # A busy machine takes longer than a call may wait.
    edits["wait_us=i:42000"] = "wait_us=i:500000"
    own = folder / "calls.cfg"
    own.write_text(edited(calls, edits | {r"203\.0\.113\.7": carrier}))
    return lambda config: config.replace("# [CALLS] ", "").replace("/etc/opensips/calls.cfg", str(own))


async def reached(node: StubNode) -> None:
    """Return when the proxy has found its node: it asks nobody before."""
    await until(lambda: node.proxies, "the proxy finds its node", WAIT_S)


async def told(node: StubNode, count: int) -> list[str]:
    """Return what a node was told when it is so much: the end of a call comes after its CDR."""
    await until(lambda: len(node.asked) >= count, lambda: node.asked, WAIT_S)
    return [path for path, _ in node.asked]


@pytest.mark.parametrize(("carrier", "question"), [("127.0.0.1", "verdict"), ("127.0.0.9", "announce")])
async def test_proxy_queries_the_node_and_proceeds_if_it_does_not_respond(
    tmp_path: Path, carrier: str, question: str
) -> None:
    with StubNode() as node:
        node.answer = {"id": "ab" * 16} | ({"verdict": "announced"} if question == "verdict" else {})
        async with opensips_in(tmp_path, change=asking(node, carrier, tmp_path)) as proxy:
            await reached(node)
            node.asked.clear()
            (made,) = await proxy.call([Plan("answered", with_rtcp=False, talk_s=0.2)])
            invite = proxy.exchange.callee.invites[made.call_id]
            asked = await told(node, 3)
            node.answer = {"verdict": "unknown", "refused": True}
            _, second = await proxy.exchange.caller.invite("+442071838750", "+12025550123", 9)
            node.is_asleep = True
            began = time.monotonic()
            _, alone = await proxy.exchange.caller.invite("+442071838750", "+12025550123", 9)
            waited_s = time.monotonic() - began
            node.stop()
            await proxy.exchange.caller.invite("+442071838750", "+12025550123", 9)
            for session in proxy.exchange._media.values():
                await session.stop()
            (cdr,) = [json.loads(line) for line in proxy.documents() if json.loads(line)["callid"] == made.call_id]
        assert node.asked[0] == (
            question,
            {"caller": "sip:+442071838750@lab.test", "callee": "sip:+12025550123@lab.test", "call_id": made.call_id},
        )
        assert asked == [question, f"{'ab' * 16}/answered", f"{'ab' * 16}/ended"]
        # OpenSIPS logs the addresses of requests that fail, and the numbers are in none.
        assert f"/v1/calls/{question}" in node.addresses
        assert "442071838750" not in proxy.program.output()
        headers = {"verdict": ("announced", ""), "announce": ("", "ab" * 16)}[question]
        assert (invite.one("X-Call-Verdict"), invite.one("X-Call-Announcement")) == headers
        assert cdr["announcement"] == "ab" * 16
        leg = {"verdict": Leg.TERMINATING, "announce": Leg.ORIGINATING}[question]
        assert make_opensips({}).parse(json.dumps(cdr).encode()).leg is leg
        assert (second.status, alone.status) == (403, 200)
        assert waited_s < 1, "so long rest_client itself would wait"


@pytest.mark.parametrize(("carrier", "question"), [("127.0.0.1", "verdict"), ("127.0.0.9", "announce")])
async def test_signatures_go_to_the_node_and_into_the_call(tmp_path: Path, carrier: str, question: str) -> None:
    """A call that was forwarded has several."""
    signed = [f"a.b.{kind};info=<https://cert.example/a>;alg=ES256;ppt={kind}" for kind in ("shaken", "div", "div")]
    with StubNode() as node:
        node.answer = {"id": "ab" * 16, "verdict": "announced", "identity": signed[2]}
        async with opensips_in(tmp_path, change=asking(node, carrier, tmp_path)) as proxy:
            await reached(node)
            node.asked.clear()
            headers = [("Identity", one) for one in signed[:2]]
            dialog, answer = await proxy.exchange.caller.invite("+442071838750", "+12025550123", 9, headers=headers)
            assert answer.status == 200
            await proxy.exchange.caller.bye(dialog)
            for session in proxy.exchange._media.values():
                await session.stop()
            invite = proxy.exchange.callee.invites[dialog.call_id]
        assert (node.asked[0][0], node.asked[0][1]["identity"]) == (question, ",".join(signed[:2]))
        assert invite.all("Identity") == signed[:2] + (signed[2:] if question == "announce" else [])
