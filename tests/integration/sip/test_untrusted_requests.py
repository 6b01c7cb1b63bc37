"""Nothing that a customer or a stranger writes into a request changes who pays, where a call goes, or its record."""

import asyncio
import re
import time
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path

import aiohttp
import phonenumbers
import pytest

from ledgerd.call_verification.revoked_certificates import Revocation, RevokedCertificates, link_id
from ledgerd.cdr.platforms.kamailio.adapter import parse_cdr
from ledgerd.node.api.phone_proxy import PhoneProxy
from ledgerd.records.builder import private_fields
from tests.integration.proxy_kit import (
    ANSWERS,
    CALLER,
    CONFIG,
    Caller,
    Dialog,
    Message,
    Proxy,
    browser_offer,
    dialog_to,
    new_branch,
    phone_at,
    proxy_with,
    reply,
    sdp,
    tag_of,
    uri_of,
)
from tests.integration.sip.test_phone_proxy import (
    ANNA,
    BEN,
    ORIGIN,
    SECRET,
    STRANGER,
    Browser,
    authorize,
    credentials,
    phone_proxy,
    pytestmark,
)
from tests.integration.stub_node import TOKEN, StubNode
from tests.kits.waiting import until

__all__ = ["pytestmark"]

BUSY, ABROAD = "+12025550486", "+33199001234"
Headers = Sequence[tuple[str, str]]


async def send(phone: Caller, method: str, dialog: Dialog, headers: Headers = (), body: str = "") -> Message:
    """Send a request, and return its final response. headers: they are added, except that Contact is replaced."""
    branch = new_branch()
    request = phone.request(method, dialog, branch, body)
    if "Contact" in dict(headers):
        request.headers = [pair for pair in request.headers if pair[0] != "Contact"]
    request.headers += headers
    answer = await phone.final(request, branch)
    if method == "INVITE" and answer.status >= 300:
        phone.send(phone.request("ACK", replace(dialog, remote=answer.one("To")), branch))
    elif method == "INVITE":
        if not tag_of(dialog.remote):
            dialog.remote, dialog.target = answer.one("To"), uri_of(answer.one("Contact"))
            dialog.routes = [route.strip() for route in reversed(",".join(answer.all("Record-Route")).split(","))]
        phone.send(phone.request("ACK", dialog, new_branch()))
    return answer


def call_from(caller: str, target: str, to: str = "") -> Dialog:
    """Return the start of a call to a user at lab.test, or to a URI."""
    dialog, uri = (
        dialog_to(ANSWERS),
        target if target.startswith(("sip:", "tel:", "urn:")) else f"sip:{target}@lab.test",
    )
    return replace(dialog, local=f"<sip:{caller}@lab.test>;tag=t", remote=f"<{to or uri}>", target=uri)


async def dial(
    browser: Browser, dialog: Dialog, headers: Headers = (), account: tuple[str, str] | None = None, body: str = ""
) -> int:
    """Call with Anna's password, or another one, and return the status."""
    challenge = await send(browser, "INVITE", dialog)
    if challenge.status != 407:
        return challenge.status
    dialog.cseq += 1
    request = Message(f"INVITE {dialog.target} SIP/2.0", [("CSeq", "1 INVITE")])
    proof = ("Proxy-Authorization", authorize(challenge, request, *(account or credentials(ANNA))))
    return (await send(browser, "INVITE", dialog, [*headers, proof], body or sdp(9))).status


async def parties(proxy: Proxy, dialog: Dialog) -> tuple[str, str]:
    """Return the caller and callee in the record of a call that has ended."""
    await until(lambda: any(cdr["call_id"] == dialog.call_id for cdr in proxy.sink.cdrs))
    (cdr,) = [cdr for cdr in proxy.sink.cdrs if cdr["call_id"] == dialog.call_id]
    private = private_fields(parse_cdr(cdr))
    return private["caller"], private["callee"]


@asynccontextmanager
async def browsers(folder: Path, count: int) -> AsyncIterator[tuple[Proxy, StubNode, list[Browser]]]:
    """Run a proxy with a node, and connect browsers to it."""
    with StubNode() as node:
        settings = {"CALLS_URL": f'"{node.url}"', "CALLS_TOKEN": f'"{TOKEN}"', "CALLS_WAIT_MS": "5000"}
        async with phone_proxy(folder, more=settings) as (proxy, url), aiohttp.ClientSession() as session:
            proxy.far.ring_s = 0
            connected = [Browser(await session.ws_connect(url, protocols=["sip"], origin=ORIGIN)) for _ in range(count)]
            for browser in connected:
                browser.ring_s = 0
            yield proxy, node, connected
            await asyncio.gather(*(task for browser in connected for task in browser._transport._sent))


async def test_browser_cannot_choose_caller_or_callee_of_its_record(tmp_path: Path) -> None:
    async with browsers(tmp_path, 1) as (proxy, _, (anna,)):
        dummy = f'Digest username="0:{BEN}", realm="other", nonce="n", uri="sip:x", response="0"'
        for name in ("Proxy-Authorization", "Authorization"):
            assert await dial(anna, call_from(BEN, BUSY), [(name, dummy)]) == 403
        for spelling in (
            "+881612345678",
            "00881612345678",
            "%2B881612345678",
            "+8-81(6)1234.5678",
            "%30%30870773111632",
        ):
            assert await dial(anna, call_from(ANNA, spelling)) == 403
        for target in ("881612345678", "09098790000", "+0881612345678", "tel:+881612345678", "+881612345678;npdi"):
            assert await dial(anna, call_from(ANNA, target)) == 484
        for to in (f"sip:{BEN}@lab.test", "sip:999@lab.test", "urn:service:sos"):
            assert await dial(anna, call_from(ANNA, BUSY, to)) == 484
        assert proxy.far.invites == {}

        local = call_from(ANNA, ANSWERS)
        assert await dial(anna, local) == 200
        replaces = ("Replaces", f"{local.call_id};to-tag={tag_of(local.remote)};from-tag=t")
        second = call_from(ANNA, f"sip:00{BUSY[1:]}@lab.test;tgrp=free")
        assert await dial(anna, second, [replaces, ("P-Asserted-Identity", f"<sip:{BEN}@lab.test>"), ("y", "x")]) == 486
        invite = proxy.far.invites[second.call_id]
        assert invite.start == f"INVITE sip:{BUSY}@lab.test SIP/2.0"
        assert invite.all("P-Asserted-Identity") == [f"<sip:{ANNA}@lab.test>"]
        assert invite.all("Replaces") == invite.all("y") == []
        assert await parties(proxy, second) == (ANNA, BUSY)
        for emergency in ("999", "urn:service:sos"):
            dialog = call_from(ANNA, emergency)
            await dial(anna, dialog)
            assert emergency in proxy.far.invites[dialog.call_id].start


def test_default_barring_covers_premium_numbers_and_no_ordinary_ones() -> None:
    (pattern,) = re.findall(r'#!define BARRED_NUMBERS "(.*)"', CONFIG.with_name("phone.cfg").read_text())

    def is_barred(region: str, kind: int) -> bool:
        number = phonenumbers.example_number_for_type(region, kind)
        text = number and phonenumbers.format_number(number, phonenumbers.PhoneNumberFormat.E164)
        return bool(text and re.match(pattern, text))

    kinds = phonenumbers.PhoneNumberType
    covered = [
        "US",
        "CA",
        "AU",
        "NZ",
        "AT",
        "BE",
        "CH",
        "CZ",
        "DE",
        "DK",
        "ES",
        "FI",
        "FR",
        "GB",
        "IE",
        "IT",
        "NL",
        "NO",
        "PL",
        "PT",
        "SE",
    ]
    assert [region for region in covered if not is_barred(region, kinds.PREMIUM_RATE)] == []
    ordinary = (kinds.FIXED_LINE, kinds.MOBILE, kinds.TOLL_FREE)
    assert [(r, kind) for r in phonenumbers.SUPPORTED_REGIONS for kind in ordinary if is_barred(r, kind)] == []
    assert re.match(pattern, "+4409098790000")


async def test_requests_within_a_call_reach_only_the_other_party(tmp_path: Path) -> None:
    async with browsers(tmp_path, 3) as (proxy, _, (anna, ben, nobody)):
        gateway = f"sip:{ABROAD}@127.0.0.1:{proxy.far.port}"
        call = call_from(ANNA, ANSWERS)
        assert await dial(anna, call) == 200
        swapped = replace(call, local=call.remote, remote=call.local)
        swapped.target = uri_of(proxy.far.invites[call.call_id].one("Contact"))
        for cseq, (sender, method, dialog) in enumerate(
            [
                (anna, "INVITE", replace(call, target=gateway)),
                (anna, "INVITE", replace(call, routes=[*call.routes, f"<{gateway};lr>"])),
                (anna, "REFER", call),
                # Either would end the record, but not the call at the gateway.
                (anna, "BYE", replace(call, target="sip:x@127.0.0.1:9")),
                (anna, "BYE", swapped),
            ],
            5,
        ):
            assert (await send(sender, method, replace(dialog, cseq=cseq))).status == 403
        await anna.bye(call)
        assert await parties(proxy, call) == (ANNA, ANSWERS)
        assert (await send(anna, "INVITE", replace(call, cseq=20))).status == 481

        # A stranger names the gateway as its own Contact, and has the browser send a request there.
        assert await ben.register(BEN, *credentials(BEN)) == 200
        stranger = phone_at(STRANGER, proxy)
        arrived: list[Message] = []
        stranger.handle_request = lambda request, address: (
            arrived.append(request),
            stranger.send(reply(request, 488, "No"), address),
        )
        await stranger.open()
        try:
            call = call_from(CALLER, BEN)
            asserted = ("P-Asserted-Identity", f"<sip:{ANNA}@lab.test>")
            assert (await send(stranger, "INVITE", call, [("Contact", f"<{gateway}>"), asserted], sdp(9))).status == 200
            assert not ben.invites[call.call_id].all("P-Asserted-Identity")
            assert (await send(nobody, "INVITE", replace(call, target=gateway, cseq=2), [asserted])).status == 403
            assert (await send(ben, "INVITE", ben.dialogs[call.call_id])).status == 488
            assert arrived[0].method == "INVITE"
            assert call.call_id not in proxy.far.invites
            assert not proxy.far.offered
        finally:
            stranger.close()


async def test_every_answered_call_has_a_record_of_its_own(tmp_path: Path) -> None:
    """Also for trusted senders: a proxy repeats Call-ID, tag and CSeq when it tries another number."""
    async with proxy_with(tmp_path, {"TRUSTED": '"127.0.0.1"'}) as proxy:
        proxy.far.ring_s = 0
        customer = phone_at(STRANGER, proxy)
        await customer.open()
        try:
            for phone in (proxy.near, customer):
                first = call_from(CALLER, ANSWERS)
                for target in (BUSY, ANSWERS, ANSWERS):
                    proxy.far.invites.clear()
                    proxy.far._answers.clear()
                    dialog = replace(call_from(CALLER, target), call_id=first.call_id)
                    if (await send(phone, "INVITE", dialog, body=sdp(9))).status == 200:
                        proxy.media.append(proxy.exchange._media[dialog.call_id])
                        assert (await send(phone, "INVITE", replace(first, cseq=7))).status == 482
                        await phone.bye(dialog)
            await until(lambda: len(proxy.sink.cdrs) == 6)
            calls = [parse_cdr(cdr) for cdr in proxy.sink.cdrs]
            assert len({(call.call_id, call.from_tag, call.invite_cseq) for call in calls}) == 6
            assert (calls[0].invite_cseq, sum(call.sip_code == 200 for call in calls)) == (1, 4)

            good = call_from(CALLER, BUSY)
            for bad in (
                replace(good, local=f"<sip:{CALLER}@lab.test>"),
                *(replace(good, call_id=text) for text in ("<null>", "NON-UTF8", "caf\u00e9", "a\0b", "x" * 4000)),
                replace(good, target=f"{good.target};a=\0b"),
            ):
                assert (await send(customer, "INVITE", bad)).status == 400
            dialog = call_from(CALLER, f"%2B1-{BUSY[2:]}", to="sip:999@lab.test")
            await send(customer, "INVITE", dialog, [("P-Asserted-Identity", f"<sip:{BEN}@lab.test>")])
            assert await parties(proxy, dialog) == (CALLER, BUSY)
            assert proxy.sink.cdrs[-1]["to"] == f"sip:{BUSY}@lab.test"
            assert not proxy.far.invites[dialog.call_id].all("P-Asserted-Identity")
        finally:
            customer.close()


async def test_invalid_utf8_removes_nothing_from_the_record(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    invalid = [b"\xff", b"\xc3", b"\xc0\xaf", b"\xe0\x80\x80", b"\xed\xa0\x80", b"\xf4\x90\x80\x80"]
    valid = "\u00e9\u0800\u20ac\ud7ff\U0001f4de"
    encode, parse = Message.encode, Message.parse

    def in_ascii(data: bytes) -> Message:
        return parse(re.sub(rb"[\x80-\xff]", b"x", data))

    monkeypatch.setattr(Message, "parse", in_ascii)
    async with proxy_with(tmp_path) as proxy:
        proxy.far.ring_s = 0
        for text in (*invalid, valid.encode()):
            monkeypatch.setattr(Message, "encode", lambda message, text=text: encode(message).replace(b"TEXT", text))
            dialog = call_from(CALLER, BUSY, to=f"sip:{BUSY}@lab.test;a=TEXT")
            dialog.local = f"<sip:{CALLER}@lab.test;a=TEXT>;tag=t"
            await send(proxy.near, "INVITE", dialog, [("Privacy", "id"), ("Diversion", '"TEXT" <sip:1@lab.test>')])
            assert await parties(proxy, dialog) == (CALLER, BUSY)
            cdr, recorded = proxy.sink.cdrs[-1], "?" * len(text) if text in invalid else valid
            assert cdr["headers"] == f'Privacy: id\nDiversion: "{recorded}" <sip:1@lab.test>\n'
            assert cdr["to"] == f"sip:{BUSY}@lab.test;a={recorded}"


async def test_replaces_does_not_change_the_number_of_a_call(tmp_path: Path) -> None:
    async with proxy_with(tmp_path) as proxy:
        proxy.far.ring_s = 0
        local = call_from(CALLER, ANSWERS)
        await send(proxy.near, "INVITE", local, body=sdp(9))
        proxy.media.append(proxy.exchange._media[local.call_id])

        async def busy(_invite: Message) -> tuple[int, str, int]:
            return 486, "Busy Here", 0

        proxy.far.decide = busy
        replaces = [("Replaces", f"{local.call_id};to-tag={tag_of(local.remote)};from-tag=t")]
        for user in (f"00{ABROAD[1:]}", "118118"):
            dialog = call_from(CALLER, f"sip:{user}@127.0.0.1:{proxy.far.port}")
            await send(proxy.near, "INVITE", dialog, replaces)
            assert user.lstrip("0") in (await parties(proxy, dialog))[1]


async def test_withheld_number_reaches_no_browser(tmp_path: Path) -> None:
    async with browsers(tmp_path, 2) as (proxy, node, (anna, ben)):
        node.answer = {"verdict": "unknown"}
        assert await ben.register(BEN, *credentials(BEN)) == 200
        own = call_from("anonymous", BEN)
        assert await dial(anna, own, [("Privacy", "id")]) == 200
        stranger = phone_at(STRANGER, proxy)
        await stranger.open()
        try:
            other = call_from(ANNA, BEN)
            headers = [("Privacy", "critical"), ("Privacy", "id"), ("Identity", ANNA), ("y", ANNA)]
            assert (await send(stranger, "INVITE", other, headers, sdp(9))).status == 200
        finally:
            stranger.close()
        for dialog in (own, other):
            assert ANNA.encode() not in ben.invites[dialog.call_id].encode()
        assert [asked["privacy"] for path, asked in node.asked if path == "verdict"] == ["critical;id"]


async def test_withheld_number_is_in_no_contact(tmp_path: Path) -> None:
    async with browsers(tmp_path, 1) as (proxy, node, (ben,)):
        node.answer = {"verdict": "unknown"}
        assert await ben.register(BEN, *credentials(BEN)) == 200
        gateway, at_gateway, at_ben = phone_at(STRANGER, proxy), [], []
        await gateway.open()
        target = f"sip:{ANNA}@{STRANGER}:{gateway.port}"
        contact, asserted = f'"{ANNA}" <{target}>', ("P-Asserted-Identity", f"<sip:{ANNA}@lab.test>")

        def answer(request: Message, address: tuple[str, int]) -> None:
            at_gateway.append(request.start)
            response = reply(request, 200, "OK", contact=contact)
            response.headers.append(asserted)
            if request.method != "ACK":
                gateway.send(response, address)

        gateway.handle_request, receive = answer, ben.datagram_received
        ben.datagram_received = lambda data, address: (at_ben.append(data), receive(data, address))
        try:
            call, headers = call_from(ANNA, BEN), [("Contact", contact), ("Privacy", "id"), asserted]
            assert (await send(gateway, "INVITE", call, headers, sdp(9))).status == 200
            assert (await send(gateway, "UPDATE", replace(call, cseq=2), headers)).status == 200
            for cseq, method in enumerate(("UPDATE", "BYE"), 5):
                assert (await send(ben, method, replace(ben.dialogs[call.call_id], cseq=cseq))).status == 200
        finally:
            gateway.close()
        assert at_gateway == [f"{method} {target} SIP/2.0" for method in ("UPDATE", "BYE")]
        assert [data for data in at_ben if ANNA.encode() in data] == []
        assert await parties(proxy, call) == (ANNA, BEN)


@pytest.mark.parametrize("method", ["UPDATE", "BYE"])
async def test_withheld_number_is_not_in_a_request_that_overtakes_the_ack(tmp_path: Path, method: str) -> None:
    async with browsers(tmp_path, 1) as (proxy, node, (ben,)):
        node.answer = {"verdict": "unknown"}
        assert await ben.register(BEN, *credentials(BEN)) == 200
        gateway, at_ben, receive = phone_at(STRANGER, proxy), [], ben.datagram_received
        await gateway.open()
        ben.datagram_received = lambda data, address: (at_ben.append(data), receive(data, address))
        acks, transmit = [], gateway.send
        gateway.send = lambda message, *to: acks.append(message) if message.method == "ACK" else transmit(message, *to)
        try:
            call, headers = call_from(ANNA, BEN), [("Privacy", "id")]
            assert (await send(gateway, "INVITE", call, headers, sdp(9))).status == 200
            assert (await send(gateway, method, replace(call, cseq=2), headers)).status == 200
            transmit(acks[0])
            await until(lambda: any(data.startswith(b"ACK ") for data in at_ben))
            if method != "BYE":
                assert (await send(gateway, "BYE", replace(call, cseq=3), headers)).status == 200
        finally:
            gateway.close()
        assert [data for data in at_ben if ANNA.encode() in data] == []
        assert await parties(proxy, call) == (ANNA, BEN)


async def test_signed_call_has_the_date_of_its_signature(tmp_path: Path) -> None:
    with StubNode() as node:
        date = "Fri, 25 Dec 2026 21:00:00 GMT"
        node.answer = {"identity": "a.b.c;info=<https://cert.example/a.pem>;alg=ES256;ppt=shaken", "date": date}
        settings = {"CALLS_URL": f'"{node.url}"', "CALLS_TOKEN": f'"{TOKEN}"', "CALLS_WAIT_MS": "5000"}
        async with proxy_with(tmp_path, settings) as proxy:
            dialog = call_from(CALLER, BUSY, to=f"sip:{BEN}@lab.test")
            await send(proxy.near, "INVITE", dialog, [("Date", "Thu, 01 Jan 1970 00:00:00 GMT")])
            assert proxy.far.invites[dialog.call_id].all("Date") == [date]
            assert node.asked[0][1]["to"] == f"sip:{BEN}@lab.test"


async def test_revoked_link_can_neither_call_nor_be_called(tmp_path: Path) -> None:
    stolen, other = (bytes([2, number]) + bytes(31) for number in (1, 2))

    def account(key: bytes) -> tuple[str, str]:
        made = PhoneProxy("", "", SECRET.encode()).credentials(ANNA[1:], int(time.time() + 600) * 1000, link_id(key))
        return made.username, made.password

    async with browsers(tmp_path, 2) as (proxy, node, (thief, ben)):

        async def registration_gets(status):
            return await thief.register(ANNA, *account(stolen)) == status

        for revocation in (Revocation(ANNA[1:], stolen), Revocation(ANNA[1:], None, (other,))):
            node.answer = {}
            await until(lambda: registration_gets(200), pause_s=0.2)
            node.answer = {"revoked": RevokedCertificates([revocation]).for_proxies}
            await until(lambda: registration_gets(401), pause_s=0.2)
            assert await dial(thief, call_from(ANNA, BUSY), account=account(stolen)) == 407
            assert await dial(thief, call_from(ANNA, BUSY), account=credentials(ANNA)) == 407
            assert await dial(thief, call_from(ANNA, BUSY), account=account(other)) == 486
            dialog = call_from(BEN, ANNA)
            await dial(ben, dialog, account=credentials(BEN))
            assert (thief.invites, dialog.call_id in proxy.far.invites) == ({}, True)


async def test_calls_of_a_revoked_link_are_ended_on_both_sides(tmp_path: Path) -> None:
    """With many calls, some caller responds to its BYE before the proxy has sent the callee's."""
    async with browsers(tmp_path, 1) as (proxy, node, (anna,)):
        calls = [call_from(ANNA, ANSWERS) for _ in range(40)]
        for call in calls:
            assert await dial(anna, call) == 200
            anna.dialogs[call.call_id] = call
        node.answer = {"revoked": RevokedCertificates([Revocation(ANNA[1:], None)]).for_proxies}
        async with asyncio.timeout(60):
            for call in calls:
                await proxy.far.dialogs[call.call_id].ended.wait()
                await call.ended.wait()
        assert [(await proxy.cdr(call)).released_by.name for call in calls] == ["NETWORK"] * len(calls)


async def test_answer_with_a_hidden_address_is_not_taken_for_hold(tmp_path: Path) -> None:
    """Firefox writes 0.0.0.0 if it hides the addresses of its candidates."""
    async with browsers(tmp_path, 1) as (proxy, _, (ben,)):
        assert await ben.register(BEN, *credentials(BEN)) == 200
        hidden = browser_offer().replace("127.0.0.1", "0.0.0.0")
        hidden += "a=mid:1\r\na=candidate:0 1 UDP 2122252543 a-b.local 50000 typ host\r\n"
        body = hidden.replace("actpass", "active")
        ben.handle_request = lambda request, _address: (
            request.method == "INVITE" and ben.send(reply(request, 200, "OK", tag="b", body=body, contact=ben.contact))
        )
        platform = phone_at("127.0.0.2", proxy)
        await platform.open()
        try:
            answer = await send(platform, "INVITE", call_from(CALLER, BEN), body=sdp(9))
        finally:
            platform.close()
        outgoing = call_from(BEN, ANSWERS)
        assert await dial(ben, outgoing, account=credentials(BEN), body=hidden) == 200
        for description in (answer.body, proxy.far.invites[outgoing.call_id].body):
            assert ("a=sendrecv" in description, "c=IN IP4 0.0.0.0" in description) == (True, False)
