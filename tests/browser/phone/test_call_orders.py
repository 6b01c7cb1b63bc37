"""Whatever is reloaded or stalls, both histories list each call once, as it happened. The softphone is baresip."""

import asyncio
import os
import random
import re
import signal
import time
from contextlib import AsyncExitStack, contextmanager
from types import SimpleNamespace
from typing import NamedTuple

import pytest
import pytest_asyncio
from playwright.async_api import expect

from tests.browser.conftest import PATIENCE_MS
from tests.browser.phone.baresip_kit import running_softphone
from tests.browser.test_phone_calls import dial, telephone
from tests.browser.test_phone_calls import pytestmark as needs_phones
from tests.kits.processes import children_of
from tests.kits.waiting import until

from demos.demo.phone import ANNA, BEN, make_phone_cluster, phone_carriers  # isort: skip - see proxy_kit

pytestmark = [*needs_phones, pytest.mark.system("baresip")]
CLEO = BEN._replace(number="+493023125102")
"""A customer of Ben's carrier who uses the Phone page. Ben uses My number."""
NEWCOMERS = {"alpha": BEN._replace(number="+493023125103"), "beta": BEN._replace(number="+493023125104")}
"""Users of My number whose addresses Anna's carrier has not cached, by the carrier that stalls in their test."""
STALL_S = 7
"""Longer than a proxy waits for a response."""
MODEL = {
    "answer": ("Outgoing", "Incoming"),
    "decline": ("Declined", "Declined by you"),
    "cancel": ("Cancelled", "Missed"),
    "reload the caller": ("Cancelled", "Missed"),
    "reload the phone": ("No answer", "Missed"),
    "reject on the softphone": ("Busy", "Missed, line busy"),
}
"""The entries of the caller and the callee, by how a call ends. Nothing else that happens may change them."""
REGISTER = """async ([number, address]) => {
    const { loadAccount } = await import("./explorer/phone/phone_account.js");
    const { OwnNumber } = await import("./explorer/phone/own_number.js");
    const { fromHex } = await import("./explorer/protocol/wire.js");
    const { chain_id: chain } = await (await fetch("v1/genesis")).json();
    const own = new OwnNumber({ ...await loadAccount(chain), chainId: fromHex(chain), number, address });
    const send = window.fetch;
    window.fetch = (path, init) => send(path, { ...init, body: init.body?.replace(/,"number":"\\+\\d+"/, "") });
    await own.register().finally(() => { window.fetch = send; });
}"""
"""Registers without the optional number, so that the node cannot check the address."""


class Order(NamedTuple):
    has_softphone: bool
    while_ringing: tuple[str, ...]
    ending: str
    while_ending: str = ""
    """A carrier whose node is paused, or "away" if My number is not loaded."""


def generate_order(seed):
    chance = random.Random(seed)
    has_softphone = chance.random() < 0.6
    ending = chance.choice([name for name in MODEL if not name.endswith(" phone" if has_softphone else "softphone")])
    steps = ["alpha", "beta", *(["reload"] * 3 if has_softphone else [])]
    during = ["", "alpha", "beta", *(["away"] * 2 if has_softphone and ending != "decline" else [])]
    return Order(has_softphone, tuple(chance.sample(steps, chance.randrange(3))), ending, chance.choice(during))


ORDERS = [
    Order(True, ("reload",), "answer", "away"),
    Order(True, ("alpha", "reload"), "decline"),
    Order(False, (), "reload the phone"),
    Order(False, (), "reload the caller"),
    *map(generate_order, range(12)),
]


@pytest_asyncio.fixture(scope="module", loop_scope="session")
async def world(browser, tmp_path_factory):
    folder = tmp_path_factory.mktemp("orders")
    async with AsyncExitStack() as stack:
        enter = stack.enter_async_context
        softphone = await enter(running_softphone(folder / "softphone", ["ben", BEN.number, "1001"]))
        platform = await enter(
            running_softphone(folder / "platform", [one.number for one in (BEN, *NEWCOMERS.values())])
        )
        nodes = make_phone_cluster(folder / "network").nodes
        alpha, beta = await enter(phone_carriers(nodes, {"beta": {"CUSTOMERS": f'"sip:{platform.address}"'}}))
        anna, ben = await enter(telephone(browser, alpha)), await enter(telephone(browser, beta))
        beta.customer = CLEO
        cleo = await enter(telephone(browser, beta))
        errors = []
        for page in (anna, ben, cleo):
            page.on("pageerror", lambda error: errors.append(str(error)))
            await expect(page.locator("[data-line=ready]")).to_be_visible(timeout=3 * PATIENCE_MS)
        await ben.get_by_role("link", name="My number").click()
        await listen(ben, f"ben@{softphone.address}")
        carriers = {"alpha": alpha, "beta": beta}
        yield SimpleNamespace(carriers=carriers, anna=anna, ben=ben, cleo=cleo, softphone=softphone, platform=platform)
        assert errors == []


async def listen(page, address, blocked="", answer="Listening while", number=BEN.number):
    await expect(page.get_by_label("My number")).to_have_value(number)
    await page.get_by_label("My SIP address").fill(address)
    await page.get_by_label("Block numbers").fill(blocked)
    await page.locator("[data-said]").evaluate("(said) => said.replaceChildren()")
    await page.get_by_role("button", name="Listen for calls").click()
    await expect(page.locator("[data-said]")).to_contain_text(answer)


@contextmanager
def paused(carrier):
    """Stop a carrier's node and its call service, if there is one, like a machine that swaps."""
    pids = [carrier.node.process.pid, *children_of(carrier.node.process.pid)] if carrier else []
    for pid in pids:
        os.kill(pid, signal.SIGSTOP)
    try:
        yield
    finally:
        for pid in pids:
            os.kill(pid, signal.SIGCONT)


def entries(page):
    return page.locator(".history > li > details > summary")


async def count_entries(page):
    await expect(page.get_by_text(re.compile(r"^(No calls yet\.|\d+ calls?)$"))).to_be_visible()
    return await entries(page).count()


async def expect_one_more(page, count, number, outcome):
    await expect(entries(page)).to_have_count(count + 1)
    await expect(entries(page).first).to_contain_text(re.compile(f"{re.escape(number)} · ({outcome}) · "))


async def expect_quiet(world, counts):
    """Check that nothing rings, and that even a reload adds no entry and no warning."""
    await until(lambda: not world.softphone.has_call and not world.platform.has_call)
    for page, count in counts.items():
        await expect(page.get_by_text("not from this page")).to_have_count(0)
        await page.reload()
        await expect(page.locator("[data-line=ready], [data-said]:has-text('Listening while')")).to_be_visible()
        await expect(page.locator("[data-call]")).to_have_count(0)
        await expect(entries(page)).to_have_count(count + 1)


async def end_call(world, order, callee):
    anna = world.anna
    match order.ending:
        case "answer":
            await anna.get_by_role("button", name="Hang up").click()
        case "decline":
            await callee.get_by_role("button", name="Decline").click()
        case "cancel":
            await anna.get_by_role("button", name="Cancel the call").click()
        case "reject on the softphone":
            world.softphone.command("hangup")
        case _:
            # The page is left at once, but loads only when its node is running.
            await (anna if order.ending == "reload the caller" else callee).goto("about:blank")


@pytest.mark.parametrize("order", ORDERS, ids=lambda order: "-".join(map(str, order)))
async def test_both_histories_follow_the_model(world, order):
    anna = world.anna
    callee, customer = (world.ben, BEN) if order.has_softphone else (world.cleo, CLEO)
    urls = {page: page.url for page in (anna, callee)}
    counts = {page: await count_entries(page) for page in urls}
    await dial(anna, customer)
    await expect(callee.get_by_role("button", name="Decline")).to_be_visible()
    await until(lambda: world.softphone.has_call == order.has_softphone)
    for step in order.while_ringing:
        if step == "reload":
            await callee.reload()
        else:
            with paused(world.carriers[step]):
                await asyncio.sleep(STALL_S)
        await expect(callee.get_by_role("button", name="Decline")).to_be_visible()
    if order.ending == "answer":
        if order.has_softphone:
            world.softphone.command("accept")
        else:
            await callee.get_by_role("button", name="Accept").click()
        await expect(anna.locator(".clock")).to_have_text(re.compile("0:0[2-9]"))
    if order.while_ending == "away":
        await callee.goto("about:blank")
    with paused(world.carriers.get(order.while_ending)):
        await end_call(world, order, callee)
        await asyncio.sleep(1)
    for page, url in urls.items():
        if page.url != url:
            await page.goto(url)

    made, received = MODEL[order.ending]
    await expect_one_more(anna, counts[anna], customer.number, made)
    await expect_one_more(callee, counts[callee], ANNA.number, received)
    if order.ending == "answer":
        for page in urls:
            await expect(entries(page).first).to_contain_text(re.compile(r"· [1-9][\d.]*\ss proven"))
    elif order.has_softphone:
        await expect(entries(callee).first).to_contain_text("proven")
    await expect_quiet(world, counts)


@pytest.mark.parametrize("stalled", ["alpha", "beta"])
@pytest.mark.parametrize("has_softphone", [True, False])
async def test_blocked_caller_is_listed_once_if_a_node_stalls(world, stalled, has_softphone):
    callee, customer = (world.ben, BEN) if has_softphone else (world.cleo, CLEO)

    async def block(numbers):
        if has_softphone:
            await listen(callee, f"ben@{world.softphone.address}", numbers)
            return
        await callee.reload()
        await callee.get_by_text("Settings").click()
        await callee.get_by_label("Block numbers").fill(numbers)
        await callee.get_by_label("Block numbers").press("Enter")
        await expect(callee.get_by_text(f"Blocked: {numbers}" if numbers else "No callers are blocked")).to_be_visible()
        await callee.reload()
        await expect(callee.locator("[data-line=ready]")).to_be_visible()

    await block(ANNA.number)
    counts = {page: await count_entries(page) for page in (world.anna, callee)}
    with paused(world.carriers[stalled]):
        await dial(world.anna, customer)
        await asyncio.sleep(STALL_S)
    # The pause must include the process that answers the proxy.
    await until(lambda: "calls: no answer from the node" in world.carriers[stalled].border.log())
    await expect_one_more(world.anna, counts[world.anna], customer.number, "Declined")
    # The proxy repeats its announcement within this time.
    await asyncio.sleep(4)
    await expect_one_more(callee, counts[callee], ANNA.number, "Blocked")
    await expect_quiet(world, counts)
    await block("")


@pytest.mark.parametrize("stalled", ["alpha", "beta"])
async def test_call_that_the_default_route_answers_is_not_the_users(browser, world, stalled):
    """Without the softphone's address, the proxies send even a blocked caller to the callee's platform."""
    anna, beta = world.anna, world.carriers["beta"]
    beta.customer = customer = NEWCOMERS[stalled]
    async with telephone(browser, beta) as callee:
        await expect(callee.locator("[data-line=ready]")).to_be_visible()
        await callee.get_by_role("link", name="My number").click()
        await listen(callee, f"ben@{world.softphone.address}", ANNA.number, number=customer.number)
        counts = {page: await count_entries(page) for page in (anna, callee)}
        with paused(world.carriers[stalled]):
            await dial(anna, customer)
            await until(lambda: world.platform.has_call)
            world.platform.command("accept")
            await expect(anna.locator(".clock")).to_have_text(re.compile("0:0[2-9]"))
        await expect(callee.locator("[data-call]")).to_be_visible()
        assert not world.softphone.has_call
        await anna.get_by_role("button", name="Hang up").click()
        await expect_one_more(anna, counts[anna], customer.number, "Outgoing")
        await expect_one_more(callee, counts[callee], ANNA.number, "Answered elsewhere")
        await expect_quiet(world, counts)
        await expect(entries(callee).first).to_contain_text("no receipt")


async def test_duration_does_not_depend_on_when_the_node_reads_the_end(world):
    anna, ben = world.anna, world.ben
    count = await count_entries(ben)
    await dial(anna, BEN)
    await until(lambda: world.softphone.has_call)
    accepted_s = time.monotonic()
    world.softphone.command("accept")
    await expect(anna.locator(".clock")).to_have_text(re.compile("0:0[3-9]"))
    with paused(world.carriers["alpha"]):
        await anna.get_by_role("button", name="Hang up").click()
        await until(lambda: not world.softphone.has_call)
        longest_s = time.monotonic() - accepted_s
        await asyncio.sleep(STALL_S)
    await expect_one_more(ben, count, ANNA.number, "Incoming")
    await expect(entries(ben).first).to_contain_text("proven")
    shown = re.search(r"· ([\d.]+)\ss proven", await entries(ben).first.inner_text())
    assert 2 <= float(shown[1]) <= longest_s + 1
    alarms = await asyncio.to_thread(world.carriers["alpha"].node.client.get, "/v1/calls/alarms")
    assert alarms["alarms"] == []


@pytest.mark.parametrize(
    ("address", "refusal"),
    [
        ("sip:1001@{softphone}", "could be another customer's number"),
        (f"sip:{CLEO.number}@{{softphone}};transport=udp", "could be another customer's number"),
        (f"sip:{BEN.number[1:]}@{{softphone}}", f"or use {BEN.number}"),
        ("hello", "as sip:name@host"),
        ("sip:ben@{proxy}", "is your carrier's proxy"),
        ("sips:ben@{softphone}", "not TLS"),
        ("sip:ben@{softphone};user=phone", "Remove ;user=phone"),
        ("sip:b%65n@{softphone}", "must start with a letter"),
        (f"sip:{BEN.number}@{{softphone}}", ""),
        ("<SIP:ben@{softphone};transport=TCP>", ""),
        (" ben@{softphone}", ""),
    ],
)
async def test_page_accepts_exactly_the_addresses_that_the_proxy_calls(world, address, refusal):
    proxy = ":".join(map(str, world.carriers["beta"].border.address))
    address = address.format(softphone=world.softphone.address, proxy=proxy)
    await listen(world.ben, address, answer=refusal or "Listening while")
    if refusal:
        await world.ben.evaluate(REGISTER, [BEN.number, address])
    await dial(world.cleo, BEN)
    await until(lambda: world.softphone.has_call or world.platform.has_call)
    assert world.softphone.has_call == (not refusal)
    await world.cleo.get_by_role("button", name="Cancel the call").click()
    await until(lambda: not world.softphone.has_call and not world.platform.has_call)
