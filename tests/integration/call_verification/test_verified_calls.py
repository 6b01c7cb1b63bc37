"""Real calls through Kamailio that asks a node about them: what the node says counts, and nothing waits for it."""

import asyncio
import re
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from itertools import pairwise
from pathlib import Path

import pytest

from tests.integration.proxy_kit import (
    ANSWERS,
    CALLER,
    CONFIG,
    NEEDS_PROGRAMS,
    Caller,
    Dialog,
    Message,
    Proxy,
    new_branch,
    phone_at,
    proxy_with,
    sdp,
)
from tests.integration.stub_node import TOKEN, StubNode
from tests.kits.waiting import until

pytestmark = NEEDS_PROGRAMS

ID = "0123456789abcdef0123456789abcdef"
RINGS = "+12025550487"
"""A phone that nobody answers."""
AT_ONCE = "route[TO_DOWNSTREAM]"
"""Where a proxy forwards calls for which no phone rings."""
OTHER_CARRIER = "127.0.0.2"
"""Where its calls come from."""
SETTINGS = {
    "CALLS_TOKEN": f'"{TOKEN}"',
    "CARRIERS": f'"192.0.2.0/24,{OTHER_CARRIER}"',
    "EMERGENCY_NUMBERS": '"^(112|999)$"',
    # Whatever else this machine does.
    "CALLS_WAIT_MS": "8000",
}
USUAL_WAIT = {"CALLS_WAIT_MS": "45"}


class Arranged:
    """A proxy and the node beside it.

    Attributes:
        other: a phone behind another carrier.
        reports_events: the proxy will tell the node of a call's answer, and the call lasts until then.
    """

    def __init__(self, proxy: Proxy, node: StubNode) -> None:
        self.proxy, self.node = proxy, node
        self.own = proxy.exchange.caller
        self.other = phone_at(OTHER_CARRIER, proxy)
        self.reports_events = False

    async def call(
        self, phone: Caller, callee: str = ANSWERS, caller: str = CALLER, headers: tuple[tuple[str, str], ...] = ()
    ) -> tuple[int, Message | None, dict[str, str]]:
        """Call and hang up; return the status, the INVITE that reached the callee, and the CDR."""
        dialog, answer = await phone.invite(caller, callee, 9, headers=headers)
        if answer.status == 200:
            await self._until_established(dialog)
            await phone.bye(dialog)
            self.proxy.media.append(self.proxy.exchange._media.pop(dialog.call_id))
        return answer.status, self.proxy.far.invites.get(dialog.call_id), await self.cdr(dialog)

    async def _until_established(self, dialog: Dialog) -> None:
        """The proxy has several processes, so a BYE could overtake the ACK, and its report that of the answer."""
        await until(lambda: dialog.call_id in self.proxy.far.acknowledged, "the callee has the ACK")
        if self.reports_events:
            await until(lambda: (ID, {"event": "answered"}) in self.node.asked, "the node is told of the answer")

    async def cdr(self, dialog: Dialog) -> dict[str, str]:
        """Return the CDR of a call that has ended."""
        cdrs = self.proxy.sink.cdrs
        await until(lambda: any(cdr["call_id"] == dialog.call_id and "failed_attempt" not in cdr for cdr in cdrs))
        (found,) = [cdr for cdr in cdrs if cdr["call_id"] == dialog.call_id and "failed_attempt" not in cdr]
        return found

    def announced(self) -> set[str]:
        """Return the Call-IDs of all calls that the node was told of."""
        return {parameters["call_id"] for path, parameters in self.node.asked if path == "announce"}

    async def told(self) -> list[dict[str, str]]:
        """Return what the node was told of a call, once that it has ended."""
        await until(lambda: any(told.get("event") == "ended" for _, told in self.node.asked))
        return [told for path, told in self.node.asked if path == ID]

    async def heard(self, question: str) -> dict[str, str]:
        """Return the parameters of a question to the node, once it was asked."""
        await until(lambda: any(path == question for path, _ in self.node.asked))
        return next(parameters for path, parameters in self.node.asked if path == question)


@asynccontextmanager
async def arranged(
    folder: Path, settings: dict[str, str] | None = None, config: Path = CONFIG
) -> AsyncIterator[Arranged]:
    """Give a proxy that asks a stub."""
    with StubNode() as node:
        async with proxy_with(folder, SETTINGS | {"CALLS_URL": f'"{node.url}"'} | (settings or {}), config) as proxy:
            calls = Arranged(proxy, node)
            await calls.other.open()
            try:
                yield calls
            finally:
                calls.other.close()


async def test_own_calls_are_announced_before_they_leave(tmp_path: Path) -> None:
    async with arranged(tmp_path) as calls:
        signature = "a.b_c.d-e;info=<https://cert.example/a.pem>;alg=ES256;ppt=shaken"
        calls.node.answer = {"id": ID, "told": "bravo", "identity": signature}
        calls.reports_events = True
        asserted = "sip:+442071838750;phone-context=a&b@lab.test"
        forged = ("X-Call-Announcement", "f" * 32), ("X-Call-Verdict", "announced")
        status, invite, cdr = await calls.call(calls.own, headers=(("P-Asserted-Identity", f"<{asserted}>"), *forged))
        assert (status, cdr["announcement"], cdr["dst_ip"]) == (200, ID, "127.0.0.1")
        assert cdr["leg"] == "originating"
        assert invite is not None
        assert (invite.all("X-Call-Announcement"), invite.all("X-Call-Verdict")) == ([ID], [])
        assert invite.all("Identity") == [signature]
        asked = await calls.heard("announce")
        # The header is for the node to judge: an exchange may send on what came from another carrier.
        called = {"callee": f"sip:{ANSWERS}@lab.test", "route": f"sip:127.0.0.1:{calls.proxy.far.port}", "id": "f" * 32}
        assert asked == {"caller": asserted, "call_id": cdr["call_id"], **called}
        answered, ended = await calls.told()
        # A call that ends within a millisecond has none.
        duration_ms = int(ended.pop("duration_ms", 0))
        assert duration_ms == pytest.approx(1000 * float(cdr["duration"]), abs=1000)
        assert (answered, ended) == ({"event": "answered"}, {"event": "ended", "sip_code": "200"})
        # What is in an address is in somebody's log.
        addresses = {one for one in calls.node.addresses if "proxies" not in one}
        assert addresses == {"/v1/calls/announce", f"/v1/calls/{ID}"}


async def test_a_forwarded_call_has_the_signatures_of_the_node_too(tmp_path: Path) -> None:
    """A customer sends on a call of another carrier as it came, with its signature."""
    async with arranged(tmp_path) as calls:
        first, second = (f"a.b.{kind};info=<https://cert.example/a>;alg=ES256;ppt={kind}" for kind in ("shaken", "div"))
        calls.node.answer = {"id": ID, "identity": second}
        _, invite, _ = await calls.call(calls.own, headers=(("Identity", first),))
        assert invite is not None
        assert sorted(invite.all("Identity")) == sorted([first, second])
        assert (await calls.heard("announce"))["identity"] == first


@pytest.mark.parametrize(
    ("has_node", "route"),
    [(True, "failure_route[CALL_FAILED]"), (False, "failure_route[CALL_FAILED]"), (True, AT_ONCE)],
)
async def test_the_proxy_forwards_a_call_with_its_signatures(tmp_path: Path, has_node: bool, route: str) -> None:
    """The lines that kamailio.cfg has for it, with a phone that is busy, or one that is not asked."""
    folder = tmp_path / "config"
    folder.mkdir()
    config, text = folder / "kamailio.cfg", CONFIG.read_text()
    lines = re.search(r"(?m)(^#    .*\n)+(?=route\[FORWARD_CALL\])", text)
    assert lines is not None
    added = re.sub("(?m)^#", "", lines[0])
    if route == AT_ONCE:
        added = added.replace("$T_reply_code == 486 && ", "")
    config.write_text(text.replace(f"{route} {{\n", f"{route} {{\n{added}"))
    first, second = (f"a.b.{kind};info=<https://cert.example/a>;alg=ES256;ppt={kind}" for kind in ("shaken", "div"))
    with StubNode() as node:
        url = {"CALLS_URL": f'"{node.url}"'} if has_node else {}
        async with proxy_with(tmp_path, SETTINGS | url, config) as proxy:
            calls = Arranged(proxy, node)
            await calls.other.open()
            try:
                node.answer = {"verdict": "announced", "id": ID, "identity": second}
                came = ("Identity", first), ("X-Call-Announcement", "f" * 32)
                status, invite, cdr = await calls.call(calls.other, "+12025550486", headers=came)
            finally:
                calls.other.close()
    assert (status, cdr["ruri"], cdr["sip_code"]) == (200, "sip:+442079460102@lab.test", "200")
    assert invite is not None
    assert len(invite.all("Record-Route")) == 1
    assert invite.body.count("m=audio") == 1
    if has_node:
        asked = [(path, parameters["callee"]) for path, parameters in node.asked if "callee" in parameters]
        assert asked == [("verdict", "sip:+12025550486@lab.test"), ("announce", "sip:+442079460102@lab.test")]
        assert (invite.all("Identity"), invite.all("X-Call-Announcement")) == ([first, second], [ID])


async def test_node_receives_the_events_of_unannounced_calls(tmp_path: Path) -> None:
    async with arranged(tmp_path) as calls:
        calls.node.answer = {"id": None, "call": ID, "told": None, "why": "no member serves the callee's number"}
        calls.reports_events = True
        status, invite, cdr = await calls.call(calls.own)
        assert (status, cdr["announcement"]) == (200, "")
        assert invite is not None
        assert invite.all("X-Call-Announcement") == []
        assert len(await calls.told()) == 2
        calls.node.answer |= {"refused": True}
        assert (await calls.call(calls.own))[0] == 403


VERDICTS = {
    "announced": (200, "announced", f"<sip:{CALLER}@lab.test>"),
    "altered": (200, "altered", f'"Doubtful: {CALLER}" <sip:{CALLER}@lab.test>'),
    "unknown": (200, "", f"<sip:{CALLER}@lab.test>"),
    "contradicted": (403, "", ""),
}


async def test_each_verdict_triggers_its_action_and_produces_a_cdr(tmp_path: Path) -> None:
    """Mark, label, pass, refuse; and a refused call has a CDR."""
    async with arranged(tmp_path) as calls:
        for verdict, expected in VERDICTS.items():
            calls.node.answer = {"verdict": verdict, "id": ID if verdict in {"announced", "altered"} else None}
            forged = ("X-Call-Verdict", "announced"), ("X-Call-Announcement", "f" * 32)
            signed = ("Identity", "a.b.c;info=<https://x/y>;alg=ES256"), ("Identity", "d.e.f;ppt=div")
            status, invite, cdr = await calls.call(calls.other, headers=(*forged, *signed))
            seen = (invite.one("X-Call-Verdict"), invite.one("From").partition(";")[0]) if invite else ("", "")
            assert (status, *seen) == expected
            assert (cdr["sip_code"], cdr["announcement"]) == (str(status), calls.node.answer["id"] or "")
            assert cdr["leg"] == "terminating"
        asked = await calls.heard("verdict")
        assert (asked["id"], asked["identity"]) == ("f" * 32, "a.b.c;info=<https://x/y>;alg=ES256,d.e.f;ppt=div")
        calls.node.answer = {"verdict": "announced", "id": ID, "refused": True}
        assert (await calls.call(calls.other))[0] == 403


async def test_verdict_actions_and_customer_route_are_configurable(tmp_path: Path) -> None:
    """DOWNSTREAM is where the phone is: calls from outside go elsewhere, and time out there."""
    async with arranged(tmp_path, {"CUSTOMERS": f'"sip:{OTHER_CARRIER}:9"'}) as calls:
        calls.node.answer = {"verdict": "unknown", "id": None}
        assert (await calls.call(calls.own))[0] == 200
        _, invite, cdr = await calls.call(calls.other)
        assert (invite, cdr["leg"]) == (None, "transit")
    settings = {"IF_CONTRADICTED": '"label"', "IF_UNKNOWN": '"refuse"', "LABEL": '"Forged? "'}
    async with arranged(tmp_path, settings) as calls:
        calls.node.answer = {"verdict": "contradicted", "id": None}
        _, invite, _ = await calls.call(calls.other, caller="+44$(207)")
        assert invite is not None
        assert invite.one("From").startswith('"Forged? +44207" <')
        calls.node.answer = {"verdict": "unknown", "id": None}
        assert (await calls.call(calls.other))[0] == 403


NONSENSE = (
    b"",
    b"[]",
    b"{",
    b"\xff" * 100_000,
    b'{"verdict": 7, "id": {}}',
    b'{"verdict": "annou\\r\\nX: y", "id": 1}',
)


async def test_calls_proceed_when_the_node_response_is_invalid(tmp_path: Path) -> None:
    async with arranged(tmp_path) as calls:
        for answer in NONSENSE:
            calls.node.answer = answer
            for phone in (calls.own, calls.other):
                status, invite, cdr = await calls.call(phone)
                assert (status, cdr["announcement"]) == (200, "")
                assert invite is not None
                assert [name for name, _ in invite.headers if name.startswith("X")] == []
        for calls.node.status in (401, 404, 500, 302):
            calls.node.answer = {"verdict": "contradicted", "id": ID}
            assert (await calls.call(calls.other))[0] == 200


async def test_nobody_waits_for_a_node_that_hangs_or_is_down(tmp_path: Path) -> None:
    """More calls at once than processes ask; the other side's header still tells which call it is."""
    async with arranged(tmp_path, USUAL_WAIT) as calls:
        calls.node.is_asleep = True
        known = (("X-Call-Announcement", ID),)
        phones = [calls.own, calls.other] * 10
        for is_down in (False, True):
            if is_down:
                calls.node.wake()
                # A call may ring for minutes: the node hears of it late, but it does.
                await until(lambda: len(calls.announced()) == len(phones) // 2)
                calls.node.stop()
            done = await asyncio.gather(*(calls.call(phone, headers=known) for phone in phones))
            assert {status for status, _, _ in done} == {200}
            assert [cdr["announcement"] for _, _, cdr in done] == ["", ID] * 10
        log = calls.proxy._kamailio.output()
        assert "calls: no answer from the node" in log
        assert [line for line in log.splitlines() if CALLER[1:] in line or ANSWERS[1:] in line] == []


async def test_call_cancelled_during_verification_does_not_ring(tmp_path: Path) -> None:
    async with arranged(tmp_path) as calls:
        calls.node.is_asleep = True
        own = calls.own
        dialog = Dialog("gone", f"<sip:{CALLER}@lab.test>;tag=gone", f"<sip:{ANSWERS}@lab.test>", "sip:1@lab.test", [])
        branch = new_branch()
        invite = own.request("INVITE", dialog, branch, sdp(9))
        answers = own.responses(invite, branch)
        assert (await anext(answers)).status == 100
        cancelled = await own.final(own.request("CANCEL", dialog, branch), branch)
        assert (cancelled.status, (await anext(answers)).status) == (200, 487)
        own.send(own.request("ACK", dialog, branch))
        await asyncio.sleep(0.1)
        assert calls.proxy.far.invites == {}


async def test_a_call_that_turns_out_to_be_forged_stops_ringing(tmp_path: Path) -> None:
    """The word of a carrier far away comes after the phone has begun to ring."""
    async with arranged(tmp_path) as calls:
        calls.node.answer = {"verdict": "unknown", "id": None, "again_ms": 80}
        calling = asyncio.create_task(calls.call(calls.other, RINGS))
        await until(lambda: calls.proxy.far.invites and len(calls.node.asked) >= 3)
        assert not calling.done()
        calls.node.answer = {"verdict": "contradicted", "id": None, "again_ms": 0}
        status, invite, cdr = await calling
        assert (status, invite is not None, cdr["sip_code"]) == (487, True, "487")
        assert len({str(parameters) for _, parameters in calls.node.asked}) == 1


async def test_caller_gets_the_same_response_whether_the_user_rejects_early_or_late(tmp_path: Path) -> None:
    async with arranged(tmp_path) as calls:
        calls.node.answer = {"verdict": "announced", "id": ID, "again_ms": 80}
        calling = asyncio.create_task(calls.call(calls.other, RINGS))
        await until(lambda: calls.proxy.far.invites)
        calls.node.answer = {"verdict": "announced", "id": ID, "refused": True, "again_ms": 0}
        for status, _, cdr in (await calling, await calls.call(calls.other, RINGS)):
            assert (status, cdr["sip_code"], cdr["sip_reason"]) == (403, "403", "Call refused")


async def test_refusal_that_arrives_before_the_call_is_relayed_still_stops_it(tmp_path: Path) -> None:
    config, text, route = tmp_path / "config" / "kamailio.cfg", CONFIG.read_text(), "route[NEW_CALL] {\n"
    assert route in text
    config.parent.mkdir()
    config.write_text(text.replace(route, f'{route}usleep("900000");\n'))
    async with arranged(tmp_path, config=config) as calls:
        calls.node.answer = {"verdict": "unknown", "id": None, "again_ms": 20}
        calling = asyncio.create_task(calls.call(calls.other, RINGS))
        await until(lambda: len(calls.node.asked) >= 2)
        calls.node.answer = {"verdict": "contradicted", "id": None, "again_ms": 0}
        status, _, cdr = await calling
        assert (status, cdr["sip_code"]) == (487, "487")


class ShortForms(Caller):
    """A phone that writes the short form of Call-ID."""

    def send(self, message: Message, addr: tuple[str, int] | None = None) -> None:
        headers = [("i" if name == "Call-ID" else name, value) for name, value in message.headers]
        super().send(Message(message.start, headers, message.body), addr)


async def test_forged_call_is_refused_with_603_and_a_reason_header(tmp_path: Path) -> None:
    """Whatever its Call-ID is called, and whether it rings already."""
    settings = {"REFUSAL": '"603+"', "REFUSAL_CONTACT": '"url=https://carrier.example/refused"'}
    async with arranged(tmp_path, settings) as calls:
        phone = ShortForms(calls.other.proxy, calls.other.place)
        await phone.open()
        for callee, verdict in ((RINGS, "unknown"), (ANSWERS, "contradicted")):
            calls.node.answer = {"verdict": verdict, "id": None, "again_ms": 80}
            calling = asyncio.create_task(phone.invite(CALLER, callee, 9))
            await until(lambda: calls.proxy.far.invites and len(calls.node.asked) >= 3)
            calls.node.answer = {"verdict": "contradicted", "id": None, "again_ms": 0}
            dialog, answer = await calling
            assert answer.start == "SIP/2.0 603 Network Blocked"
            text = '"v=analytics1;url=https://carrier.example/refused"'
            assert answer.one("Reason") == f"SIP;cause=603;text={text};location=RLN"
            cdr = await calls.cdr(dialog)
            assert (cdr["sip_code"], cdr["sip_reason"]) == ("603", "Network Blocked")
        phone.close()


async def test_a_withheld_number_reaches_no_phone(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    number = ("P-Asserted-Identity", f"<sip:{CALLER}@lab.test>")
    async with arranged(tmp_path) as calls:
        calls.node.answer = {"verdict": "altered", "id": ID}
        seen, handle = list[Message](), calls.proxy.far.handle_request
        monkeypatch.setattr(calls.proxy.far, "handle_request", lambda *args: (seen.append(args[0]), handle(*args)))
        status, _, cdr = await calls.call(calls.other, headers=(("Privacy", "id"), number))
        assert status == 200
        assert [request.start.split()[0] for request in seen] == ["INVITE", "ACK", "BYE"]
        for request in seen:
            assert "<sip:anonymous@anonymous.invalid>;" in request.one("From")
            assert CALLER not in request.encode().decode()
        assert (await calls.heard("verdict"))["privacy"] == "id"
        assert cdr["from"] == f"sip:{CALLER}@lab.test"


async def test_node_is_asked_again_after_the_delay_it_gave(tmp_path: Path) -> None:
    """And not when it said so of another call, of which it was asked first."""
    async with arranged(tmp_path) as calls:
        node, late, soon = calls.node, "+442071838751", "+442071838752"
        node.answer = {"verdict": "unknown", "id": None}
        node.again_ms = {f"sip:{late}@lab.test": 4_000, f"sip:{soon}@lab.test": 300}
        node.is_asleep = True
        ringing = []
        for caller in (late, soon):
            ringing.append(asyncio.create_task(calls.call(calls.other, RINGS, caller)))
            await until(lambda: len(node.asked) == len(ringing))
        told_s = time.monotonic()
        node.wake()
        await until(lambda: len(node.asked_of(late)) == 2)
        # The proxy's clock has whole milliseconds.
        assert node.asked_of(late)[1] - told_s >= 3.999
        assert node.asked_of(late)[1] > node.asked_of(soon)[1] >= told_s + 0.299
        node.again_ms = {}
        node.answer = {"verdict": "contradicted", "id": None, "again_ms": 0}
        assert [status for status, _, _ in await asyncio.gather(*ringing)] == [487, 487]


async def test_slow_node_is_asked_again_after_the_delay_it_gave(tmp_path: Path) -> None:
    """Its time runs from the answer, also for a worker that has many calls to ask about in a row."""
    async with arranged(tmp_path) as calls:
        node, callers = calls.node, [f"+44207183875{last}" for last in range(8)]
        node.takes_s = 0.1
        node.answer = {"verdict": "unknown", "id": None, "again_ms": 200}
        ringing = [asyncio.create_task(calls.call(calls.other, RINGS, caller)) for caller in callers]
        await until(lambda: min(len(node.asked_of(caller)) for caller in callers) >= 4)
        gaps_s = [after - before for caller in callers for before, after in pairwise(node.asked_of(caller))]
        assert min(gaps_s) >= 0.299
        node.answer = {"verdict": "contradicted", "id": None, "again_ms": 0}
        assert {status for status, _, _ in await asyncio.gather(*ringing)} == {487}


async def test_a_verdict_that_comes_too_late_still_stops_a_forged_call(tmp_path: Path) -> None:
    async with arranged(tmp_path, USUAL_WAIT) as calls:
        calls.node.answer = {"verdict": "contradicted", "id": None, "again_ms": 0}
        calls.node.is_asleep = True
        calling = asyncio.create_task(calls.call(calls.other, RINGS))
        await until(lambda: bool(calls.proxy.far.invites))
        calls.node.wake()
        assert (await calling)[0] == 487


async def test_emergency_calls_are_never_asked_about(tmp_path: Path) -> None:
    async with arranged(tmp_path) as calls:
        calls.node.answer = {"verdict": "contradicted", "id": ID}
        for callee in ("urn:service:sos", "urn:service:sos.fire", "112", "999"):
            for phone in (calls.own, calls.other):
                assert (await calls.call(phone, callee))[0] == 200
        assert calls.node.asked == []
        await until(lambda: len(calls.node.proxies) == 1)
