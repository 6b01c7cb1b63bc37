"""An analyst checks an invoice on the page of ``ledgerctl web``, corrects it, and downloads a dispute package."""

import asyncio
import os
import re
import subprocess
import sys
from contextlib import asynccontextmanager, contextmanager
from pathlib import Path
from typing import NamedTuple
from zipfile import ZipFile

import pytest
from playwright.async_api import expect

from ledgerd.file_checks.verdict.profiles import read_profile
from tests.browser.kit import BROWSER
from tests.kits.waiting import wait_until

pytestmark = BROWSER
SAMPLES = Path(__file__).parents[2] / "examples" / "settlement"
CHECK_MS = 90_000
TOKEN = "a-token-for-the-whole-team"
DROP = """async (box, [name, text]) => {
    const dataTransfer = new DataTransfer();
    dataTransfer.items.add(new File([text], name));
    box.dispatchEvent(new DragEvent("drop", { dataTransfer, bubbles: true, cancelable: true }));
}"""


class Server(NamedTuple):
    url: str
    process: subprocess.Popen
    temporary: Path

    async def wait_for_deletion(self):
        await asyncio.to_thread(wait_until, "the files are deleted", lambda: not any(self.temporary.iterdir()))


@contextmanager
def running(temporary, *options):
    command = [sys.executable, "-m", "ledgerd.cli.ledgerctl", "web", "--listen", "127.0.0.1:0", *options]
    with subprocess.Popen(
        command, stdout=subprocess.PIPE, text=True, env=os.environ | {"TMPDIR": str(temporary)}
    ) as process:
        try:
            yield Server(re.search(r"http\S+", process.stdout.readline())[0], process, temporary)
        finally:
            process.terminate()


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    with running(tmp_path_factory.mktemp("web"), "--upload-mib", "1") as server:
        yield server
    assert server.process.returncode == 0
    assert list(server.temporary.iterdir()) == []


async def drop(page, box, name, text):
    await page.get_by_role("group", name=box, exact=True).evaluate(DROP, [name, text])


async def add_samples(page, **names):
    await expect(page.locator(".box")).to_have_count(4)
    for role, name in names.items():
        await page.set_input_files(f"#file-{role}", SAMPLES / name)


@asynccontextmanager
async def running_check(page, name):
    """Press a button that starts a check. Its progress is withheld from the page until the block ends."""
    is_held, may_pass, has_passed = asyncio.Event(), asyncio.Event(), asyncio.Event()

    async def hold(route):
        if route.request.method != "GET" or is_held.is_set():
            await route.continue_()
            return
        response = await route.fetch()
        is_held.set()
        await may_pass.wait()
        await route.fulfill(response=response)
        has_passed.set()

    await page.route("**/api/checks/*", hold)
    await page.get_by_role("button", name=name).click()
    async with asyncio.timeout(CHECK_MS / 1000):
        await is_held.wait()
        await expect(page.get_by_role("progressbar")).to_be_visible()
        yield
        may_pass.set()
        await has_passed.wait()
    await page.unroute("**/api/checks/*", hold)


async def press(page, name):
    """Press a button that starts a check, and wait for its end."""
    async with running_check(page, name):
        pass
    await expect(page.get_by_role("progressbar")).to_be_hidden(timeout=CHECK_MS)
    assert not re.search(r"--[a-z]|ledger-settle|ledgerctl", await page.inner_text("body"))


async def download(page, name):
    async with page.expect_download(timeout=CHECK_MS) as started:
        await page.get_by_role("button", name=name).click()
    return await started.value


async def test_from_an_invoice_to_a_dispute_package(page, server):
    await page.clock.install()
    await page.goto(server.url)
    await add_samples(page, invoice="invoice.pdf", price="rates.csv")
    await expect(page.get_by_role("button", name="Check invoice")).to_be_disabled()
    await drop(page, "Your calls", "<img src=x> it's.csv", (SAMPLES / "ours.csv").read_text())
    await press(page, "Check invoice")

    await expect(page.locator("#verdict")).to_contain_text("12.53 EUR")
    await expect(page.locator(".reconciliation")).to_contain_text("<img src=x> it's.csv")
    await expect(page.get_by_role("img", name="By day").locator("rect")).to_have_count(30)
    await expect(page.get_by_role("img", name="By destination")).to_contain_text("France Mobile")
    await page.get_by_role("button", name="France Mobile").click()
    await expect(page.locator("dialog tbody tr")).to_have_count(54)
    await page.keyboard.press("Escape")

    async with page.expect_response("**/keep") as kept:
        await page.clock.fast_forward("00:30")
    assert (await kept.value).ok
    # After a long break the files are gone, and the page uploads them again.
    await page.clock.fast_forward("31:00")
    await server.wait_for_deletion()
    await page.get_by_label("Invoice number").fill("1042")
    package = await download(page, "Download dispute package")
    assert package.suggested_filename == "dispute-1042.zip"
    with ZipFile(await package.path()) as contents:
        assert sorted(contents.namelist()) == ["calls.csv", "letter.pdf", "workbook.xlsx"]

    await page.set_viewport_size({"width": 390, "height": 800})
    assert await page.evaluate("document.documentElement.scrollWidth") <= 390
    await page.reload()
    await server.wait_for_deletion()


async def test_corrections_are_saved_for_next_month(page, server, tmp_path):
    deck = "Prefix,Rate (EUR),Offer\n33,0.10,0.20\n44,0.10,0.20\n49,0.10,0.20\n"

    async def add_files():
        await add_samples(page, ours="ours.csv", theirs="theirs.csv")
        await drop(page, "Rate deck", "deck.csv", deck)

    await page.goto(server.url)
    await add_files()
    await press(page, "Compare calls")
    await expect(page.locator(".verdict")).to_contain_text("Provisional")
    amount = page.locator(".figures .value").first
    await expect(amount).to_have_text("172.84")
    question = await page.locator(".question", has_text="increments").inner_text()
    await press(page, "They are billed per minute")
    by_minute = await amount.inner_text()
    assert f"{by_minute} EUR instead of 172.84" in question

    settings = page.get_by_role("region", name="Settings: Rate deck")
    await expect(settings.get_by_label("Default increment")).to_have_value("60/60")
    await settings.get_by_role("combobox", name="Rate", exact=True).select_option("Offer")
    await expect(page.get_by_role("button", name="Download dispute package")).to_be_disabled()
    await press(page, "Check again")
    doubled = f"{2 * float(by_minute):.2f}"
    await expect(amount).to_have_text(doubled)

    await page.get_by_label("Supplier's name").fill("Example Carrier\nBerlin")
    saved = await download(page, "Save supplier profile")
    profile = tmp_path / saved.suggested_filename
    await saved.save_as(profile)
    assert (profile.name, read_profile(profile).choices.price_columns) == ("example-carrier.toml", {"rate": "Offer"})

    await page.get_by_role("button", name="Delete files and start again").click()
    await server.wait_for_deletion()
    await page.set_input_files("#profile-file", profile)
    await expect(page.get_by_text("Profile: example-carrier.toml")).to_be_visible()
    await add_files()
    await press(page, "Compare calls")
    await expect(amount).to_have_text(doubled)
    await page.reload()


async def test_unsuitable_files_are_refused_and_a_check_can_be_cancelled(page, server):
    await page.goto(server.url)
    await add_samples(page, ours="ours.csv")
    await drop(page, "Supplier's calls", "large.csv", "x" * (1 << 20))
    await expect(page.get_by_role("alert")).to_contain_text("the limit is 1 MB")
    await drop(page, "Supplier's calls", "menu.csv", "Dish,Price\nsoup,4.50\nsalad,6.20\n")
    async with running_check(page, "Compare calls"):
        await page.get_by_role("button", name="Cancel").click()
    await server.wait_for_deletion()

    await press(page, "Compare calls")
    await expect(page.get_by_role("alert")).to_contain_text("menu.csv")
    settings = page.get_by_role("region", name="Settings: Supplier's calls")
    await expect(settings.get_by_label("Called number").locator("option")).to_contain_text(["Dish", "Price"])
    await expect(page.get_by_role("alert")).to_contain_text("the “Called number” list under “Supplier's calls”")
    await expect(page.locator(".wanted")).to_have_text(re.compile("^Called number"))
    await page.reload()


async def test_a_team_signs_in_and_a_crash_leaves_no_files(page, faults, tmp_path):
    (tmp_path / "token").write_text(f"{TOKEN}\n")
    (tmp_path / "tmp").mkdir()
    with running(tmp_path / "tmp", "--token-file", str(tmp_path / "token")) as server:
        await page.goto(server.url)
        await page.get_by_label("Access token").fill("wrong")
        await page.keyboard.press("Enter")
        await expect(page.get_by_role("alert")).to_have_text("The access token is not valid.")
        assert ["401" in fault for fault in faults] == [True]
        faults.clear()
        await page.get_by_label("Access token").fill(TOKEN)
        await page.keyboard.press("Enter")
        await add_samples(page, ours="ours.csv", theirs="theirs.csv")
        await press(page, "Compare calls")
        await expect(page.locator(".figures")).to_contain_text("minutes")
        assert any(server.temporary.rglob("ours.csv"))
        server.process.kill()
        await server.wait_for_deletion()
    # The page's heartbeat may have been due since.
    faults[:] = [fault for fault in faults if "net::ERR_CONNECTION" not in fault]
