"""The offline page gives the verdicts of ledger-verify, from a local file."""

import asyncio
import io
import re
from zipfile import ZipFile

import pytest
from harness.warm_start import run_program
from playwright.async_api import expect
from typer.testing import CliRunner

from ledgerd.cli.verify import verify
from tests.browser.kit import BROWSER
from tests.integration.carrier.billing.statements import forgeries, kit
from tests.ledgerd.audit.statements.priced_calls import priced_calls

pytestmark = BROWSER

DROP = """async ([statement, earlier]) => {
    for (const [id, files] of [["statement", {}], ["earlier", earlier], ["statement", statement]]) {
        const dataTransfer = new DataTransfer();
        for (const [name, text] of Object.entries(files)) {
            dataTransfer.items.add(new File([Uint8Array.from(text, (byte) => byte.charCodeAt(0))], name));
        }
        document.getElementById(id).parentElement.dispatchEvent(new DragEvent("drop", {dataTransfer, bubbles: true}));
    }
    const result = document.getElementById("result");
    await new Promise((resolve) => new MutationObserver(resolve).observe(result, {childList: true}));
    return result.innerText;
}"""


@pytest.fixture(scope="module")
def issued(tmp_path_factory):
    with kit.issuing_carrier(tmp_path_factory.mktemp("issuer")) as issued:
        yield issued


async def open_offline(page, folder):
    assert CliRunner().invoke(verify.app, ["statement-page", str(folder / "verify.html")]).exit_code == 0
    await page.context.set_offline(True)
    await page.goto((folder / "verify.html").as_uri())


async def drop(page, data, earlier=(), ending="zip"):
    trusted = {f"{number}.{ending}": contents.decode("latin-1") for number, contents in enumerate(earlier)}
    return await page.evaluate(DROP, [{"statement.zip": data.decode("latin-1")}, trusted])


async def test_downloaded_page_verifies_the_downloaded_statement(page, faults, issued, tmp_path):
    carrier = issued.alpha.carrier
    await page.goto(f"{carrier.chain('beta-own').api_url}/#/settlement/statement/beta/{kit.DAYS[1]}")
    await page.locator("input[type=password]").fill(carrier.read_admin_token())
    await page.keyboard.press("Enter")
    for label, name in ("with proof", "statement.zip"), ("Offline verif", "page.html"), ("CDRs from beta", "cdrs.csv"):
        async with page.expect_download() as download:
            await page.get_by_role("button", name=label).click()
        await (await download.value).save_as(tmp_path / name)
    faults[:] = [fault for fault in faults if "401" not in fault]
    assert kit.MOBILE in (tmp_path / "cdrs.csv").read_text()
    await page.goto((tmp_path / "page.html").as_uri())
    await page.locator("#statement").set_input_files(tmp_path / "statement.zip")
    await expect(page.get_by_role("status")).to_contain_text("Valid: statement beta-0002, signed by alpha")
    await expect(page.get_by_role("status")).to_contain_text("The calls total 0.88 EUR in favour of alpha")
    await expect(page.get_by_role("status")).not_to_contain_text("pays")
    await expect(page.get_by_role("status")).to_contain_text("identity is not verified")
    await expect(page.get_by_role("status")).to_contain_text("No verified time stamp shows that the issuer")


async def test_page_rejects_every_forgery(page, issued, tmp_path):
    await open_offline(page, tmp_path)
    for name, data, reason, earlier in forgeries.all_forgeries(issued.statements, issued.key):
        assert re.match(f"(?s)Not valid: .*{reason}", await drop(page, data, earlier)), name
    for data in forgeries.RELEASED.read_bytes(), forgeries.downgraded(forgeries.FORMAT_2.read_bytes()):
        verdict = await drop(page, data)
        assert (verdict.startswith("Amount not proven"), "EUR" in verdict) == (True, False)
    assert (await drop(page, forgeries.FORMAT_2.read_bytes())).startswith("Valid: statement beta-0002")
    assert (await drop(page, b"%PDF")).startswith("Not checked")


async def test_a_users_mistake_condemns_no_statement(page, issued, tmp_path):
    """Swapped boxes and a workbook are not checked, on the page and by the command."""
    first, second, _ = issued.statements
    with ZipFile(workbook := io.BytesIO(), "w") as archive:
        archive.writestr("xl/workbook.xml", "<workbook/>")
    await open_offline(page, tmp_path)
    for data, earlier in (first, second), (workbook.getvalue(), first), (first, workbook.getvalue()):
        assert (await drop(page, data, [earlier])).startswith("Not checked")
        (tmp_path / "latest.zip").write_bytes(data)
        (tmp_path / "earlier.zip").write_bytes(earlier)
        words = "statement", tmp_path / "latest.zip", "--earlier", tmp_path / "earlier.zip"
        result = await asyncio.to_thread(run_program, "ledgerd.cli.verify.verify", *words)
        assert (result.returncode, "NOT OK" in result.stdout) == (2, False)


async def test_page_follows_corrections_and_a_rotated_key(page, issued, tmp_path):
    first, second, third = issued.statements
    await open_offline(page, tmp_path)
    verdict = await drop(page, third, [second, first])
    for text in "0.57 EUR in favour of alpha", "charges -0.6000 EUR", "should credit: 1", f"covers {kit.DAYS[2]}":
        assert text in verdict
    await asyncio.to_thread(kit.rotate_key, issued.alpha)
    rotated = kit.download(issued.alpha, 1)
    for pinned, text in (first, "Valid: "), (forgeries.RELEASED.read_bytes(), "another chain"):
        assert text in await drop(page, rotated, [forgeries.unzip(pinned)["genesis.json"]], "json")
    assert "does not belong" in await drop(page, forgeries.signed(forgeries.unzip(rotated), issued.key))


async def test_page_prices_calls_as_the_account_does(page, tmp_path):
    await open_offline(page, tmp_path)
    calls = [list(call) for call in priced_calls()]
    script = """async (calls) => {
        const { computePrice } = await import("statement/amounts.js");
        return calls.map(([rate, seconds]) => Number(computePrice(rate, BigInt(seconds))));
    }"""
    assert await page.evaluate(script, calls) == [units for _, _, units in calls]


async def test_file_that_is_chosen_again_is_read_again(page, tmp_path):
    await open_offline(page, tmp_path)
    file, result = tmp_path / "statement.zip", page.locator("#result")
    file.write_bytes(b"not an archive")
    await page.locator("#statement").set_input_files(file)
    await expect(result).to_contain_text("Not ")
    async with page.expect_file_chooser() as chooser:
        await page.locator("#statement").click()
    await expect(result).to_be_empty()
    await (await chooser.value).set_files(file)
    await expect(result).to_contain_text("Not ")
