"""The page Phone in two browsers: calls, who vouches for a caller, and what people read when something is missing."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from datetime import UTC, datetime, timedelta

import pytest
import pytest_asyncio
from playwright.async_api import Browser, Page, Route, expect

from ledger.cdr import CallRecord
from ledger.readable_json import from_readable
from ledger.rules.user_records import is_user_record
from tests.browser.kit import BROWSER
from tests.browser.phone_kit import StandIn, lossy_path, now_ms, running_stand_in

pytestmark = BROWSER
ANNA, BEN = "442071838750", "442079460000"
Open = Callable[[str], Awaitable[Page]]
NO_MICROPHONE = """(name) => {
    const { mediaDevices } = navigator;
    const ask = mediaDevices.getUserMedia;
    mediaDevices.getUserMedia = async () => {
        mediaDevices.getUserMedia = ask;
        throw new DOMException("no", name);
    };
}"""


@pytest_asyncio.fixture(loop_scope="session")
async def carrier() -> AsyncIterator[StandIn]:
    """A carrier without any calls before."""
    async with running_stand_in() as carrier:
        yield carrier


@pytest_asyncio.fixture(loop_scope="session")
async def telephone(browser: Browser, carrier: StandIn, faults: list[str]) -> AsyncIterator[Open]:
    """Opens the link of a number in a browser of its own, as wide as a telephone."""
    contexts = []

    async def open_link(digits: str) -> Page:
        context = await browser.new_context(viewport={"width": 360, "height": 740})
        contexts.append(context)
        page = await context.new_page()
        page.set_default_timeout(60_000)
        page.on("pageerror", lambda error: faults.append(f"exception: {error}"))
        page.on("console", lambda line: faults.append(line.text) if "Content Security" in line.text else None)
        await page.goto(carrier.link(digits))
        await page.get_by_role("button", name="Use this number").click()
        await expect(page.locator("[data-line=ready]")).to_be_visible()
        return page

    yield open_link
    for context in contexts:
        await context.close()


async def dial(page: Page, text: str) -> None:
    """Call a number by keyboard alone."""
    await page.get_by_label("Number to call").fill(text)
    await page.keyboard.press("Enter")


async def talk(anna: Page, ben: Page) -> None:
    """Have Anna call Ben, who accepts."""
    await dial(anna, f"+{BEN}")
    await ben.get_by_role("button", name="Accept").click()
    for page in (anna, ben):
        await expect(page.get_by_role("button", name="Hang up")).to_be_visible()


async def test_answered_call_is_signed_and_recorded_by_both_ends(carrier: StandIn, telephone: Open) -> None:
    anna, ben = await telephone(ANNA), await telephone(BEN)
    assert anna.url == f"{carrier.url}#/phone"  # the key is not in the address any more
    await anna.get_by_label("Number to call").fill("020 7946 0000")
    await expect(anna.get_by_text(f"Will call +{BEN}")).to_be_visible()
    await anna.keyboard.press("Enter")
    await expect(ben.get_by_role("heading", name=f"Call from +{ANNA}")).to_be_focused()
    await expect(ben.locator("[data-verdict=announced]")).to_contain_text(
        "alpha has confirmed that the call is from this number"
    )
    assert await ben.title() == f"Call from +{ANNA}"
    await ben.keyboard.press("Tab")
    await ben.keyboard.press("Enter")
    mute = anna.get_by_role("button", name="Mute")
    await mute.click()
    await expect(mute).to_have_attribute("aria-pressed", "true")
    await anna.get_by_text("Keypad for menus").click()
    await anna.get_by_role("button", name="hash").click()
    await expect(anna.get_by_label("Digits sent")).to_have_text("#")
    await ben.get_by_role("button", name="Hang up").click()
    for page in (anna, ben):
        await expect(page.locator("[data-signers='2']")).to_be_visible()
        assert await page.evaluate("document.documentElement.scrollWidth - innerWidth") <= 0
    await expect(anna.get_by_role("button", name="Call", exact=True)).to_be_visible()
    records = await carrier.next_records(2)
    assert sorted((one["leg"], one["released_by"]) for one in records) == [
        ("originating", "callee"),
        ("terminating", "callee"),
    ]


@pytest.mark.parametrize(("loss_percent", "mos_milli"), [(0, range(4_000, 4_445)), (10, range(2_200, 3_100))])
async def test_ordinary_call_is_rated_by_its_loss_even_if_muted(
    carrier: StandIn, telephone: Open, loss_percent: int, mos_milli: range
) -> None:
    anna, ben = await telephone(ANNA), await telephone(BEN)
    async with lossy_path(loss_percent) as carrier.media_ports:
        await talk(anna, ben)
        await anna.get_by_role("button", name="Mute").click()
        await asyncio.sleep(9)
        await ben.get_by_role("button", name="Hang up").click()
        records = await carrier.next_records(2)
    for record in records:
        quality = record["quality"]
        assert (quality["method"], quality["band"]) == ("measured", "fullband")
        assert round(quality["mean"]["loss_ppm"] / 10_000) == loss_percent
        assert quality["mean"]["mos_milli"] in mos_milli
        assert is_user_record(from_readable(record, CallRecord))


@pytest.mark.parametrize(
    ("verdict", "name", "button"),
    [
        ("altered", "Suspicious caller", "Accept anyway"),
        ("contradicted", "Forged number", "Accept anyway"),
        ("unknown", "Unconfirmed number", "Accept"),
    ],
)
async def test_unconfirmed_caller_is_labelled_with_its_verdict(
    carrier: StandIn, telephone: Open, verdict: str, name: str, button: str
) -> None:
    carrier.verdict = verdict
    anna, ben = await telephone(ANNA), await telephone(BEN)
    await dial(anna, f"+{BEN}")
    await expect(ben.locator(f"[data-verdict={verdict}]")).to_contain_text(name)
    await expect(ben.get_by_role("button", name=button, exact=True)).to_be_visible()
    await ben.get_by_role("button", name="Decline").click()
    await expect(anna.locator(".last-call")).to_contain_text("declined the call")


async def test_call_from_a_blocked_prefix_never_rings(telephone: Open) -> None:
    anna, ben = await telephone(ANNA), await telephone(BEN)
    await ben.evaluate("""() => new MutationObserver(() => {
        if (document.body.innerText.includes("Call from")) window.hasRung = true;
    }).observe(document.body, { subtree: true, childList: true })""")
    await ben.get_by_text("Settings").click()
    rule = ben.get_by_label("Block numbers")
    await rule.fill("020")
    await rule.press("Enter")
    await expect(ben.get_by_text("Enter number prefixes")).to_be_visible()
    await rule.fill("+4470 +4420718")
    await rule.press("Enter")
    await expect(ben.get_by_text("Saved. Blocked: +4470, +4420718.")).to_be_visible()
    await expect(ben.locator("[data-line=ready]")).to_be_visible()
    await dial(anna, f"+{BEN}")
    await expect(anna.locator(".last-call")).to_contain_text("declined the call")
    assert await ben.evaluate("window.hasRung") is None


async def test_calls_while_another_view_is_shown(carrier: StandIn, telephone: Open) -> None:
    """The list has what was missed meanwhile, and a call that rings brings the telephone back."""
    anna, ben = await telephone(ANNA), await telephone(BEN)
    calls = ben.get_by_role("list", name="Calls").get_by_role("listitem")
    await ben.get_by_role("link", name="My number").click()
    await expect(ben.get_by_role("heading", name="My number")).to_be_visible()
    await ben.evaluate("""() => {
        const { promise, resolve } = Promise.withResolvers();
        new BroadcastChannel("ledgerd-history").onmessage = () => resolve();
        window.saved = promise;
    }""")
    carrier.tell(f"+{BEN}", "5f" * 16, other=f"+{ANNA}")
    carrier.tell(f"+{BEN}", "5f" * 16, end_ms=now_ms(), sip_code=487)
    await ben.evaluate("saved")
    await ben.get_by_role("link", name="Phone").click()
    await expect(calls).to_contain_text(["Missed"])
    await ben.get_by_role("link", name="My number").click()
    await dial(anna, f"+{BEN}")
    await expect(ben.get_by_role("heading", name=f"Call from +{ANNA}")).to_be_focused()
    assert await ben.title() == f"Call from +{ANNA}"
    await ben.get_by_role("button", name="Decline").click()
    await expect(calls).to_contain_text(["Declined by you", "Missed"])
    assert await ben.title() == "Phone"


async def test_reopening_the_view_during_a_slow_response_leaves_one_phone(telephone: Open) -> None:
    """Whoever leaves the view and comes back before it answers has one telephone, which works."""
    ben = await telephone(BEN)

    async def wait(route: Route) -> None:
        await asyncio.sleep(1)
        await route.continue_()

    await ben.route("**/v1/genesis", wait)
    await ben.reload()
    for name in ("My number", "Phone"):
        await ben.get_by_role("link", name=name).click()
    await expect(ben.locator("[data-line=ready]")).to_be_visible()
    await ben.get_by_text("Settings").click()
    await ben.get_by_role("button", name="Remove this number").click()
    await ben.get_by_role("dialog").get_by_role("button", name="Remove").click()
    await expect(ben.get_by_label("Link from your carrier")).to_be_visible()


async def test_pasted_link_is_accepted_with_surrounding_text_or_a_line_break(
    browser: Browser, carrier: StandIn
) -> None:
    """Out of a message, with text around it and a line break in the middle."""
    context = await browser.new_context()
    page = await context.new_page()
    await page.goto(f"{carrier.url}#/phone")
    field, go = page.get_by_label("Link from your carrier"), page.get_by_role("button", name="Continue")
    link = carrier.link(ANNA)
    for text, expected in [
        ("Hello Anna", "Invalid link"),
        (link[:-9], "This link is incomplete"),
        (f"Hello Anna,\n{link}\nAlpha", f"Use +{ANNA} in this browser?"),
    ]:
        await field.fill(text)
        await go.click()
        await expect(page.locator(".phone")).to_contain_text(expected)
    await page.goto(f"{carrier.url}#/phone")
    await page.reload()
    await field.fill(f"{link[:99]}\n{link[99:]}")
    await go.click()
    await expect(page.get_by_role("heading", name=f"Use +{ANNA}")).to_be_focused()
    await context.close()


async def test_blocked_or_missing_microphone_shows_an_error(telephone: Open) -> None:
    anna, ben = await telephone(ANNA), await telephone(BEN)
    await anna.evaluate(NO_MICROPHONE, "NotAllowedError")
    await dial(anna, f"+{BEN}")
    await expect(anna.get_by_role("alert")).to_contain_text("The microphone is blocked for this page. Allow it")
    await ben.evaluate(NO_MICROPHONE, "NotFoundError")
    await dial(anna, f"+{BEN}")
    await ben.get_by_role("button", name="Accept").click()
    await expect(ben.get_by_role("alert")).to_contain_text("No microphone was found")
    await ben.get_by_role("button", name="Accept").click()  # it still rings
    await expect(anna.get_by_role("button", name="Hang up")).to_be_visible()


async def test_microphone_error_is_ignored_after_the_caller_hangs_up(telephone: Open) -> None:
    """What the user then says to the browser's question about the microphone concerns no call any more."""
    anna, ben = await telephone(ANNA), await telephone(BEN)
    await ben.evaluate("""() => {
        navigator.mediaDevices.getUserMedia = () => new Promise((_, reject) => {
            window.refuse = () => reject(new DOMException("no", "NotAllowedError"));
        });
    }""")
    await dial(anna, f"+{BEN}")
    await ben.get_by_role("button", name="Accept").click()
    await anna.get_by_role("button", name="Cancel the call").click()
    await expect(ben.locator(".last-call")).to_contain_text("The caller hung up before you were connected.")
    await ben.evaluate("refuse()")
    await expect(ben.get_by_role("button", name="Call", exact=True)).to_be_visible()
    await expect(ben.get_by_role("alert")).to_have_count(0)


async def test_closing_the_tab_ends_the_call_and_records_it_later(carrier: StandIn, telephone: Open) -> None:
    """The call ends at once, and is recorded when the page is opened again, by one signature."""
    anna, ben = await telephone(ANNA), await telephone(BEN)
    await talk(anna, ben)
    second = await ben.context.new_page()
    second.set_default_timeout(60_000)
    await second.goto(f"{carrier.url}#/phone", wait_until="commit")
    await expect(second.locator("[data-line='open elsewhere']")).to_be_visible()
    await ben.close()
    await expect(anna.locator("[data-signers='1']")).to_contain_text("Signed by you only")
    await carrier.next_records(1)  # Anna's
    await expect(second.locator("[data-line=ready]")).to_be_visible()
    (record,) = await carrier.next_records(1)
    assert (record["leg"], record["released_by"], record["sip_code"]) == ("terminating", "callee", 200)


async def test_failed_recording_is_reported_and_the_phone_reconnects(carrier: StandIn, telephone: Open) -> None:
    carrier.is_ordinary = True
    carrier.can_record = False
    anna, ben = await telephone(ANNA), await telephone(BEN)
    await talk(anna, ben)
    await anna.get_by_role("button", name="Hang up").click()
    await expect(anna.locator("[data-signers='1']")).to_be_visible()
    await expect(anna.get_by_role("alert")).to_contain_text("Retrying automatically")
    carrier.can_record = True
    await carrier.next_records(2)
    for socket in list(carrier.sockets.values()):
        await socket.close()
    await expect(anna.locator("[data-line='ready']")).to_be_visible()


async def test_cancelled_call_is_listed_as_cancelled_at_its_start(telephone: Open) -> None:
    anna, ben = await telephone(ANNA), await telephone(BEN)
    await dial(anna, f"+{BEN}")
    await expect(ben.get_by_role("button", name="Accept")).to_be_visible()
    ringing = datetime.now(UTC)
    await asyncio.sleep(1)
    await anna.get_by_role("button", name="Cancel the call").click()
    for page, outcome in ((anna, "Cancelled"), (ben, "Missed")):
        line = page.locator(".history summary")
        await expect(line).to_contain_text(outcome)
        listed = datetime.fromisoformat(await line.locator("time").get_attribute("datetime") or "")
        assert listed < ringing + timedelta(seconds=0.9)


async def test_first_tab_calls_again_once_the_tab_that_took_over_is_closed(carrier: StandIn, telephone: Open) -> None:
    anna, ben = await telephone(ANNA), await telephone(BEN)
    second = await anna.context.new_page()
    await second.goto(f"{carrier.url}#/phone")
    await second.get_by_role("button", name="Use it here").click()
    await expect(second.locator("[data-line=ready]")).to_be_visible()
    await dial(anna, f"+{BEN}")
    await expect(anna.get_by_text("This phone is not connected.")).to_be_visible()
    await second.close()
    await expect(anna.locator("[data-line=ready]")).to_be_visible()
    await talk(anna, ben)


async def test_block_lists_are_read_as_people_write_them(carrier: StandIn, telephone: Open) -> None:
    page = await telephone(ANNA)
    expected = {
        "+4470 +4420": ["+4470", "+4420"],
        "+4470+4420;+49 (0)30 Withheld": ["+4470", "+4420", "+4930", "withheld"],
        "(+44) 70, 004420,, 4470": ["+4470", "+4420"],
        "\u202a+1 (900)\u202c": ["+1900"],
        "0044 20, 0049 (0)30": ["+4420", "+4930"],
        " ": [],
        **dict.fromkeys(["4470 4420", "0044 20 0049", "020", "+4470 and +4420", "+", "+1234567890123456"]),
    }
    read = """async (texts) => {
        const { readBlockList } = await import("./explorer/phone/block_list.js");
        return texts.map((text) => { try { return readBlockList(text); } catch { return null; } });
    }"""
    assert await page.evaluate(read, list(expected)) == list(expected.values())


async def test_block_list_of_release_1_8_applies_on_both_pages(carrier: StandIn, telephone: Open) -> None:
    page = await telephone(ANNA)
    await page.evaluate("""async () => {
        const { loadAccount, saveAccount } = await import("./explorer/phone/phone_account.js");
        const { chain_id: chain } = await (await fetch("v1/genesis")).json();
        await saveAccount(chain, { ...await loadAccount(chain), refuse: "44 70, +4420 +49, withheld" });
    }""")
    await page.reload()
    await expect(page.get_by_label("Block numbers")).to_have_value("+4470, +4420, +49, withheld")
    await page.get_by_role("link", name="My number").click()
    await expect(page.get_by_label("My number")).to_have_value(f"+{ANNA}")
    await expect(page.get_by_label("Block numbers")).to_have_value("+4470, +4420, +49, withheld")
