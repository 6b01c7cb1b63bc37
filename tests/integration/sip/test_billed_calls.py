"""The CDR has who pays for a call, whom it reached and how long it lasted, even if From, To and BYE do not say so."""

import asyncio
import time
from collections.abc import Sequence
from pathlib import Path

import pytest

from ledgerd.cdr.platforms.kamailio.adapter import parse_cdr
from ledgerd.cdr.platforms.parsed_calls import SourceCall
from ledgerd.records.builder import private_fields
from tests.integration.proxy_kit import (
    ANSWERS,
    CALLER,
    CONFIG,
    NEEDS_PROGRAMS,
    Dialog,
    Message,
    Proxy,
    ask_again,
    begin,
    browser_offer,
    check_browser_call,
    dialog_to,
    new_branch,
    phone_at,
    proxy_with,
    reply,
    sdp,
    sdp_port,
    tag_of,
    uri_of,
)
from tests.kits.waiting import until

pytestmark = NEEDS_PROGRAMS

SATELLITE, LONDON = "+882131234567", "+442079460101"


async def attempt(proxy: Proxy, dialog: Dialog, headers: Sequence[tuple[str, str]] = ()) -> Message:
    """Send an INVITE with these headers, acknowledge its final answer, and return it."""
    branch = new_branch()
    invite = proxy.near.request("INVITE", dialog, branch, sdp(9))
    invite.headers += headers
    answer = await proxy.near.final(invite, branch)
    dialog.remote = answer.one("To")
    proxy.near.send(proxy.near.request("ACK", dialog, branch))
    return answer


async def cdr_of(proxy: Proxy, dialog: Dialog) -> tuple[dict[str, str], SourceCall]:
    """Return the only CDR of a call."""
    await until(lambda: any(cdr["call_id"] == dialog.call_id for cdr in proxy.sink.cdrs))
    (cdr,) = [cdr for cdr in proxy.sink.cdrs if cdr["call_id"] == dialog.call_id]
    return cdr, parse_cdr(cdr)


def parties_of(call: SourceCall) -> tuple[str, str]:
    """Return the caller and the callee that a record would have."""
    private = private_fields(call)
    return private["caller"], private["callee"]


async def test_cdr_parties_are_the_asserted_caller_and_the_request_uri(tmp_path: Path) -> None:
    async with proxy_with(tmp_path) as proxy:
        dialog = dialog_to("+12025550486")  # busy
        dialog.local = "<sip:anonymous@anonymous.invalid>;tag=1"
        dialog.remote = f"<sip:{LONDON}@lab.test>"
        headers = [
            ("P-Asserted-Identity", f"<sip:{CALLER}@lab.test>"),
            ("Privacy", "id"),
            ("Diversion", "<sip:+442079460999@lab.test>;reason=user-busy"),
        ]
        await attempt(proxy, dialog, headers)
        cdr, call = await cdr_of(proxy, dialog)
    assert parties_of(call) == (CALLER, "+12025550486")
    assert cdr["headers"].splitlines() == [
        "From: <sip:anonymous@anonymous.invalid>",
        "Privacy: id",
        "Diversion: <sip:+442079460999@lab.test>;reason=user-busy",
    ]
    assert cdr["to"] == f"sip:{LONDON}@lab.test"


async def test_acc_config_uses_asserted_identity_only_from_trusted_senders(tmp_path: Path) -> None:
    """kamailio-acc.cfg has a field for each header. P-Asserted-Identity counts only if a trusted telephone sends it."""
    config = CONFIG.with_name("kamailio-acc.cfg")
    async with proxy_with(tmp_path, {"TRUSTED": '"127.0.0.2"'}, config) as proxy:
        trusted = phone_at("127.0.0.2", proxy)
        await trusted.open()
        for phone in (trusted, proxy.near):
            headers = [("P-Asserted-Identity", f"<sip:{CALLER}@lab.test>"), ("Privacy", "id")]
            await phone.invite("205", "+12025550486", 9, headers=headers)
        await until(lambda: len(proxy.sink.cdrs) == 2)
        trusted.close()
    assert [cdr["from"] for cdr in proxy.sink.cdrs] == [f"sip:{CALLER}@lab.test", "sip:205@lab.test"]
    assert [(cdr["shown"], cdr["privacy"]) for cdr in proxy.sink.cdrs] == [("sip:205@lab.test", "id")] * 2


async def test_forwarded_call_records_the_new_number_as_callee(tmp_path: Path) -> None:
    """The called telephone is busy, so the proxy forwards the call to a satellite telephone."""
    own = tmp_path / "own.cfg"
    text = CONFIG.read_text()
    forward = f"""failure_route[CALL_FAILED] {{
    if ($T_reply_code == 486) {{
        $ru = "sip:{SATELLITE}@lab.test";
        t_on_failure("CALL_FAILED");
        route(TO_DOWNSTREAM);
    }}"""
    own.write_text(text.replace("failure_route[CALL_FAILED] {", forward))
    async with proxy_with(tmp_path, config=own) as proxy:
        dialog = await begin(proxy, "+12025550486")
        await proxy.near.bye(dialog)
        call = await proxy.cdr(dialog)
    assert parties_of(call) == (CALLER, SATELLITE)
    assert '"to":"sip:+12025550486@lab.test"' in call.raw


async def test_call_without_a_bye_ends_with_its_media(tmp_path: Path) -> None:
    """Not hours later, with the time-out of the dialog. The proxy sends a BYE to both telephones."""
    async with proxy_with(tmp_path, silence_s=40) as proxy:
        dialog = await begin(proxy)
        await asyncio.sleep(3)
        ending_ms = time.time_ns() // 1_000_000
        for session in proxy.media:
            await session.stop()
        ended_ms = time.time_ns() // 1_000_000
        await asyncio.wait_for(dialog.ended.wait(), 90)
        call = await proxy.cdr(dialog)
    assert ending_ms - 1_500 <= call.end_ms <= ended_ms
    assert (call.sip_code, call.q850_cause, call.released_by.name) == (200, 102, "NETWORK")


async def test_transfer_cdrs_contain_refer_to_and_referred_by(tmp_path: Path) -> None:
    """The callee has the caller call somebody else (RFC 3515), and the caller's telephone says who asked for it."""
    async with proxy_with(tmp_path) as proxy:
        first = await begin(proxy)
        own = proxy.far.dialogs[first.call_id]
        # The second request has no transaction yet, like a retransmission that arrives together with the first.
        for _ in range(2):
            own.cseq += 1
            refer = proxy.far.request("REFER", own, new_branch())
            refer.headers += [("Refer-To", f"<sip:{SATELLITE}@lab.test>"), ("Referred-By", f"<sip:{ANSWERS}@lab.test>")]
            proxy.far.send(refer)
            proxy.far.send(refer)
        await asyncio.sleep(0.2)
        second = dialog_to("+12025550486")
        await attempt(proxy, second, [("Referred-By", f"<sip:{ANSWERS}@lab.test>")])
        await proxy.far.bye(own)
        headers = [(await cdr_of(proxy, dialog))[0]["headers"] for dialog in (first, second)]
    assert headers == [f"Refer-To: <sip:{SATELLITE}@lab.test>\n", f"Referred-By: <sip:{ANSWERS}@lab.test>\n"]


@pytest.mark.parametrize("has_called", [True, False], ids=["it called", "it was called"])
async def test_attended_transfer_records_the_number_from_the_replaced_call(tmp_path: Path, has_called: bool) -> None:
    """An attended transfer (RFC 3891): the INVITE goes to the address of a telephone that is in another call."""
    async with proxy_with(tmp_path) as proxy:
        other = await begin(proxy)
        own, their = (other.local, other.remote) if has_called else (other.remote, other.local)
        replaces = f"{other.call_id};to-tag={tag_of(own)};from-tag={tag_of(their)}"
        dialog = dialog_to(ANSWERS)
        dialog.target = f"sip:lab@127.0.0.1:{proxy.far.port}"
        dialog.remote = f"<{dialog.target}>"
        proxy.far.decide = refuse
        await attempt(proxy, dialog, [("Replaces", replaces)])
        _, call = await cdr_of(proxy, dialog)
        await proxy.near.bye(other)
        taken_over = await proxy.cdr(other)
    assert parties_of(call) == (CALLER, CALLER if has_called else ANSWERS)
    assert parties_of(taken_over) == (CALLER, ANSWERS)


async def refuse(_invite: Message) -> tuple[int, str, int]:
    """Be a telephone that is busy."""
    return 486, "Busy Here", 0


async def test_second_forked_answer_does_not_disturb_the_first_call(tmp_path: Path) -> None:
    async with proxy_with(tmp_path) as proxy:
        dialog = await begin(proxy)
        invite = proxy.far.invites[dialog.call_id]
        answer = reply(invite, 200, "OK", tag="second", body=sdp(9), contact=proxy.far.contact)
        proxy.far.send(answer)
        second = Dialog(dialog.call_id, dialog.local, answer.one("To"), dialog.target, dialog.routes, dialog.cseq)
        await asyncio.sleep(0.2)
        proxy.near.send(proxy.near.request("ACK", second, new_branch()))
        await proxy.near.bye(second)
        proxy.far.dialogs[dialog.call_id].ended.clear()
        near = proxy.exchange._media[dialog.call_id].heard
        before = near.received
        await until(lambda: near.received > before + 50)
        await proxy.talk(dialog)
        await proxy.near.bye(dialog)
        call = await proxy.cdr(dialog)
    assert call.callee_packets
    assert call.to_tag != "second"


async def test_offer_among_other_parts_goes_through_rtpengine(tmp_path: Path) -> None:
    """An INVITE may have several parts: that of an emergency call also has the caller's location (RFC 6442)."""
    async with proxy_with(tmp_path) as proxy:
        dialog, branch = dialog_to(ANSWERS), new_branch()
        parts = ("application/sdp", sdp(9)), ("application/pidf+xml", "<presence/>")
        body = "".join(f"--part\r\nContent-Type: {kind}\r\n\r\n{text}\r\n" for kind, text in parts) + "--part--\r\n"
        invite = proxy.near.request("INVITE", dialog, branch, body)
        invite.headers = [pair for pair in invite.headers if pair[0] != "Content-Type"]
        invite.headers.append(("Content-Type", "multipart/mixed;boundary=part"))
        answer = await proxy.near.final(invite, branch)
        proxy.media.append(proxy.exchange._media[dialog.call_id])
        assert sdp_port(proxy.far.invites[dialog.call_id].body) != 9
        assert sdp_port(answer.body) != proxy.exchange._media[dialog.call_id].port


async def test_encrypted_offer_gets_an_answer(tmp_path: Path) -> None:
    """The answer has one key, and the protocol that was offered (RFC 4568, 5.1.2)."""
    async with proxy_with(tmp_path) as proxy:
        dialog, branch = dialog_to(ANSWERS), new_branch()
        keys = [
            f"a=crypto:{number} AES_CM_128_HMAC_SHA1_{bits} inline:{'A' * 40}\r\n"
            for number, bits in ((1, 80), (2, 32))
        ]
        offer = sdp(9).replace("RTP/AVP", "RTP/SAVP") + "".join(keys)
        answer = await proxy.near.final(proxy.near.request("INVITE", dialog, branch, offer), branch)
        proxy.media.append(proxy.exchange._media[dialog.call_id])
        (media,) = [line for line in answer.body.splitlines() if line.startswith("m=")]
        assert "RTP/SAVP " in media
        assert answer.body.count("a=crypto:") == 1


async def test_media_is_negotiated_between_a_browser_and_a_telephone(tmp_path: Path) -> None:
    async with proxy_with(tmp_path) as proxy:
        dialog, branch = dialog_to(ANSWERS), new_branch()
        answer = await proxy.near.final(proxy.near.request("INVITE", dialog, branch, browser_offer()), branch)
        proxy.media.append(proxy.exchange._media[dialog.call_id])
        check_browser_call(proxy.far.invites[dialog.call_id].body, answer.body)
        dialog.remote, dialog.target = answer.one("To"), uri_of(answer.one("Contact"))
        dialog.routes = answer.all("Record-Route")
        proxy.near.send(proxy.near.request("ACK", dialog, new_branch()))
        await until(lambda: dialog.call_id in proxy.far.dialogs)
        proxy.near.ports[dialog.call_id] = 9
        await ask_again(proxy.far, proxy.far.dialogs[dialog.call_id], sdp(9))
        again = {line.partition(":")[0] for line in proxy.near.offered.splitlines()}
    assert {"a=rtcp-mux", "a=ice-ufrag"} <= again


async def test_call_refused_by_the_proxy_records_its_sip_code(tmp_path: Path) -> None:
    own = tmp_path / "own.cfg"
    refuse = 'route[TO_DOWNSTREAM] {\n    $var(code) = 404;\n    $var(words) = "Not Found";\n    route(REFUSE);'
    own.write_text(CONFIG.read_text().replace("route[TO_DOWNSTREAM] {", refuse))
    async with proxy_with(tmp_path, config=own) as proxy:
        dialog = dialog_to(ANSWERS)
        answer = await attempt(proxy, dialog)
        _, call = await cdr_of(proxy, dialog)
    assert (answer.status, call.sip_code, call.released_by.name) == (404, 404, "NETWORK")


async def test_call_cancelled_by_the_proxy_is_released_by_the_network(tmp_path: Path) -> None:
    """The proxy ends a forged call like this. The callee answers 487 then, as it does if the caller hangs up."""
    own = tmp_path / "own.cfg"
    give_up = 'if (!is_method("INVITE")) {\n        t_cancel_callid("$hdr(X-Call)", "1", "5");\n'
    own.write_text(CONFIG.read_text().replace('if (!is_method("INVITE")) {\n', give_up))
    async with proxy_with(tmp_path, config=own) as proxy:
        dialog, branch = dialog_to("+12025550487"), new_branch()  # rings for ever
        ringing = asyncio.create_task(attempt(proxy, dialog))
        await until(lambda: dialog.call_id in proxy.far.invites)
        await asyncio.sleep(0.5)
        order = proxy.near.request("MESSAGE", dialog_to(ANSWERS), branch)
        order.headers.append(("X-Call", dialog.call_id))
        await proxy.near.final(order, branch)
        answer = await ringing
        _, call = await cdr_of(proxy, dialog)
    assert (answer.status, call.sip_code, call.released_by.name) == (487, 487, "NETWORK")
