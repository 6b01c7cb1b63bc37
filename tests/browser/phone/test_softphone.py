"""Calls through two carriers' real proxies to the user of My number, whose softphone is SIPp, and phones that move."""

import asyncio
import re
from contextlib import asynccontextmanager

import pytest
import pytest_asyncio
from playwright.async_api import expect

from tests.browser.conftest import PATIENCE_MS
from tests.browser.test_phone_calls import Phones, dial, receipt_of, telephone
from tests.browser.test_phone_calls import pytestmark as needs_phones
from tests.integration.sip.test_hep_calls import CALLED, CALLER, PHONES, place

from demos.demo.phone import ANNA, BEN, make_phone_cluster, phone_carriers  # isort: skip - see proxy_kit
from siplab.programs import Program, free_udp_port  # isort: skip

pytestmark = [*needs_phones, pytest.mark.system("sipp")]
CALLER_HOST = "127.0.1.9"
"""Not 127.0.0.1, from which the proxies connect to each other."""
NEIGHBOUR = BEN._replace(number="+493023125102")
"""Another customer of Ben's carrier."""
ANSWERS = """<?xml version="1.0"?><scenario name="softphone">
<recv request="INVITE"/>
<send><![CDATA[
SIP/2.0 200 OK
[last_Via:]
[last_Record-Route:]
[last_From:]
[last_To:];tag=softphone
[last_Call-ID:]
[last_CSeq:]
Contact: <sip:ben@[local_ip]:[local_port]>
Content-Type: application/sdp
Content-Length: [len]

v=0
o=- 1 1 IN IP4 [local_ip]
s=-
c=IN IP4 [local_ip]
t=0 0
m=audio [media_port] RTP/AVP 0
a=rtpmap:0 PCMU/8000
]]></send>
<recv request="ACK"/>
<recv request="BYE"/>
<send><![CDATA[
SIP/2.0 200 OK
[last_Via:]
[last_From:]
[last_To:]
[last_Call-ID:]
[last_CSeq:]
Content-Length: 0
]]></send></scenario>"""
RINGS = PHONES["rings"].replace("CSeq: 1 INVITE", "CSeq: [cseq] INVITE").replace("CSeq: 1 CANCEL", "[last_CSeq:]")
REJECTS = """<?xml version="1.0"?><scenario name="softphone">
<recv request="INVITE"/>
<send><![CDATA[
SIP/2.0 {status}
[last_Via:]
[last_From:]
[last_To:];tag=softphone
[last_Call-ID:]
[last_CSeq:]
Content-Length: 0
]]></send>
<recv request="ACK"/></scenario>"""


@asynccontextmanager
async def sipp(folder, name, scenario, *arguments):
    """Run SIPp for one call, which must follow the scenario."""
    (folder / f"{name}.xml").write_text(scenario)
    command = ["-sf", str(folder / f"{name}.xml"), "-m", "1", "-nostdin", *map(str, arguments)]
    program = await Program.start("sipp", command, folder / f"{name}.out")
    try:
        yield
        async with asyncio.timeout(20):
            assert await program.process.wait() == 0, program.output()
    finally:
        await program.stop()


@pytest.fixture(scope="module")
def softphone_port():
    return free_udp_port()


@pytest_asyncio.fixture(scope="module", loop_scope="session")
async def phones(browser, tmp_path_factory, softphone_port):
    cluster = make_phone_cluster(tmp_path_factory.mktemp("softphones") / "network")
    platform = f'"sip:127.0.0.1:{softphone_port}"'
    settings = {"alpha": {}, "beta": {"CUSTOMERS": platform, "DOWNSTREAM": platform}}
    async with (
        phone_carriers(
            cluster.nodes, {name: own | {"PLATFORM": f'"{CALLER_HOST}"'} for name, own in settings.items()}
        ) as (
            alpha,
            beta,
        ),
        telephone(browser, alpha) as anna,
        telephone(browser, beta) as ben,
    ):
        for page in (anna, ben):
            await expect(page.locator("[data-line=ready]")).to_be_visible(timeout=3 * PATIENCE_MS)
        yield Phones(alpha, beta, anna, ben, cluster.genesis_file)


@pytest_asyncio.fixture(scope="module", loop_scope="session")
async def neighbour(browser, phones):
    phones.beta.customer = NEIGHBOUR
    async with telephone(browser, phones.beta) as page:
        phones.beta.customer = BEN
        await expect(page.locator("[data-line=ready]")).to_be_visible()
        yield page


async def listen(page, address, blocked=""):
    """Use the number of the link on My number, without pasting a certificate."""
    await page.get_by_role("link", name="My number").click()
    await expect(page.get_by_label("My number")).to_have_value(BEN.number)
    await page.get_by_label("My SIP address").fill(address)
    await page.get_by_label("Block numbers").fill(blocked)
    await page.get_by_role("button", name="Listen for calls").click()
    await expect(page.locator("[data-said]")).to_contain_text("Listening")


async def test_barred_number_is_not_shown_as_declined(phones):
    await dial(phones.anna, BEN._replace(number="+881612345678"))
    await expect(phones.anna.get_by_label("Last call")).to_contain_text(
        "your carrier does not allow calls to this number"
    )
    await expect(phones.anna.locator(".history > li").first).to_contain_text("Not allowed")


async def test_first_device_says_that_a_second_one_has_the_number(browser, phones):
    phones.beta.customer = owner = BEN._replace(number="+493023125103")
    link = await asyncio.to_thread(phones.beta.link)
    phones.beta.customer = BEN
    async with await browser.new_context() as first_device, await browser.new_context() as second_device:
        first, second = await first_device.new_page(), await second_device.new_page()
        for page in (first, second):
            await page.goto(link)
            await page.get_by_role("button", name="Use this number").click()
            await expect(page.locator("[data-line=ready]")).to_be_visible()
        await expect(first.get_by_text("This number was opened on another device")).to_be_visible()
        for ringing, silent in ((second, first), (first, second)):
            if ringing is first:
                await first.get_by_role("button", name="Use it here").click()
                await expect(first.locator("[data-line=ready]")).to_be_visible()
            await expect(silent.locator("[data-line='open elsewhere']")).to_be_visible()
            await dial(phones.anna, owner)
            await ringing.get_by_role("button", name="Decline").click()
            await expect(phones.anna.get_by_label("Last call")).to_contain_text("declined the call")
        for page in (first, second):
            await expect(page.locator(".history summary")).to_have_text([re.compile("Declined by you")])


async def test_call_that_ends_while_the_node_is_down_gets_its_receipt(phones, tmp_path):
    anna, ben = phones.anna, phones.ben
    await dial(anna, BEN)
    await ben.get_by_role("button", name="Accept").click()
    await expect(anna.locator(".clock")).to_be_visible()
    for carrier in (phones.alpha, phones.beta):
        carrier.node.kill()
    await anna.get_by_role("button", name="Hang up").click()
    for page in (anna, ben):
        await expect(page.get_by_label("Last call")).to_contain_text("has not been recorded yet")
    for carrier in (phones.alpha, phones.beta):
        carrier.node.start()
    for page in (anna, ben):
        await expect(page.locator("[data-state=final][aria-current]")).to_be_visible(timeout=3 * PATIENCE_MS)
        assert "the callee signed the call" in await receipt_of(page, phones, tmp_path)


@pytest.mark.parametrize("caller_carrier", ["own", "other"])
@pytest.mark.parametrize("outcome", ["Declined by you", "Blocked", "Incoming"])
async def test_browser_call_to_a_softphone_obeys_the_user(
    phones, neighbour, softphone_port, tmp_path, *, caller_carrier, outcome
):
    caller, number = (neighbour, NEIGHBOUR.number) if caller_carrier == "own" else (phones.anna, ANNA.number)
    ben = phones.ben
    await listen(ben, f"sip:ben@127.0.0.1:{softphone_port}", number if outcome == "Blocked" else "")
    scenario = ANSWERS if outcome == "Incoming" else RINGS
    async with sipp(tmp_path, "softphone", scenario, "-i", "127.0.0.1", "-p", softphone_port):
        await dial(caller, BEN)
        if outcome == "Incoming":
            await expect(caller.locator(".clock")).to_have_text(re.compile("0:0[1-9]"))
            await expect(caller.locator(".phone > [role=status]").first).to_be_empty()
            state = ben.locator("[data-call] [data-state]")
            if caller_carrier == "own":
                await expect(state).to_have_text("answered · announced")
            else:
                # Ben's node does not hear of the answer.
                await ben.get_by_role("button", name="Decline").click()
                await expect(state).to_contain_text(re.compile("not stopped|too late"), timeout=PATIENCE_MS)
            await expect(ben.get_by_role("button", name="Decline")).to_have_count(0)
            await caller.get_by_role("button", name="Hang up").click()
        else:
            if outcome == "Declined by you":
                await expect(ben.locator("[data-call] [data-state]")).to_have_text("ringing or answered · announced")
                await ben.get_by_role("button", name="Decline").click()
                # If the call goes on, this page says why.
                await expect(ben.locator("[data-calls]")).to_have_text("")
            await expect(caller.get_by_label("Last call")).to_contain_text("declined the call")
    await expect(ben.locator(".history > li").first).to_contain_text(f"{number} · {outcome}")
    await expect(ben.locator("[data-call]")).to_have_count(0)
    assert number in await receipt_of(ben, phones, tmp_path)


@pytest.mark.parametrize(
    ("status", "made", "received"),
    [("603 Decline", "Declined", "Declined by you"), ("486 Busy Here", "Busy", "Missed, line busy")],
)
async def test_rejection_on_the_softphone_is_listed_by_its_status(
    phones, softphone_port, tmp_path, *, status, made, received
):
    await listen(phones.ben, f"sip:ben@127.0.0.1:{softphone_port}")
    async with sipp(tmp_path, "softphone", REJECTS.format(status=status), "-i", "127.0.0.1", "-p", softphone_port):
        await dial(phones.anna, BEN)
    await expect(phones.anna.locator(".history > li").first).to_contain_text(f"{BEN.number} · {made} ·")
    await expect(phones.ben.locator(".history > li").first).to_contain_text(f"{ANNA.number} · {received} ·")


@pytest.mark.parametrize("caller_carrier", ["own", "other"])
async def test_ordinary_caller_is_stopped_by_the_user(phones, softphone_port, tmp_path, caller_carrier):
    """Ben's carrier sends the call to its platform, which is SIPp here, and rings until it is cancelled."""
    ben, beta = phones.ben, phones.beta
    carrier, number = (beta, NEIGHBOUR.number) if caller_carrier == "own" else (phones.alpha, ANNA.number)
    await listen(ben, f"sip:ben@127.0.0.1:{softphone_port}")
    calls = (
        place("", pause_ms=0, final=603 if carrier is beta else 403).replace(CALLER, number).replace(CALLED, BEN.number)
    )
    proxy = ":".join(map(str, carrier.border.address))
    async with (
        sipp(tmp_path, "softphone", RINGS, "-i", "127.0.0.1", "-p", softphone_port),
        sipp(tmp_path, "caller", calls, "-i", CALLER_HOST, "-p", free_udp_port(), proxy),
    ):
        await expect(ben.locator("[data-call] [data-state]")).to_have_text("ringing or answered · announced")
        await ben.get_by_role("button", name="Decline").click()
    await expect(ben.locator(".history > li").first).to_contain_text(f"{number} · Declined by you")
    assert number in await receipt_of(ben, phones, tmp_path)


async def test_my_number_says_when_it_is_not_listening(phones, softphone_port):
    await listen(phones.ben, f"sip:ben@127.0.0.1:{softphone_port}")
    phones.beta.node.kill()
    await expect(phones.ben.locator("[data-said]")).to_contain_text("Not listening: the node is not responding.")
    phones.beta.node.start()
    await expect(phones.ben.locator("[data-said]")).to_contain_text("Listening while")
