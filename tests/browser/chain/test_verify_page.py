"""The Verify page shows the result of the files that are chosen now, with or without its node."""

import asyncio
import json
import re
import subprocess
from contextlib import suppress
from ssl import PROTOCOL_TLS_SERVER, SSLContext

import pytest
from playwright.async_api import expect

from ledger.genesis import chain_id_of
from ledgerd.setup.free_ports import free_ports
from tests.browser.explorer_kit import show
from tests.browser.kit import BROWSER, close_page
from tests.kits.tls_kit import write_certificate

pytestmark = BROWSER


@pytest.fixture
def receipt(node, tx_ids, tmp_path):
    records = node.client.get(f"/v1/transactions/{tx_ids[0]}")["records"]
    index = next(place for place, record in enumerate(records) if record["quality"] and record["energy"])
    path = tmp_path / "receipt.json"
    path.write_text(json.dumps(node.client.get(f"/v1/records/{tx_ids[0]}/{index}/receipt")))
    return path


@pytest.mark.parametrize("by_dialog", [True, False])
async def test_edited_file_is_read_again_when_its_path_is_chosen_again(page, node, receipt, by_dialog):
    await show(page, node, "verify")
    field, verdict = page.get_by_label("Receipt"), page.locator(".verdict")
    await field.set_input_files(receipt)
    await expect(verdict).to_contain_text("receipt.json: Proven")
    edited = json.loads(receipt.read_text())
    edited["record"]["quality"]["mean"]["mos_milli"] = 4_499
    receipt.write_text(json.dumps(edited))
    if by_dialog:
        async with page.expect_file_chooser() as chooser:
            await field.click()
        await expect(verdict).to_be_empty()
        await (await chooser.value).set_files(receipt)
    else:
        await field.set_input_files(receipt)
    await expect(verdict).to_contain_text("receipt.json: Not proven.")
    await page.get_by_role("button", name="Compare with the chain").click()
    await expect(verdict.locator("tbody tr")).to_have_text([re.compile(r"^MOS \(mean\)4\.499\d(\.\d+)?$")])
    await field.set_input_files([])
    await expect(verdict).to_be_empty()
    await expect(page.locator("[data-step]")).to_have_count(0)


@pytest.mark.parametrize("is_module_loaded", [True, False])
async def test_page_opened_while_the_node_is_down_recovers_over_https(
    browser, node, receipt, tmp_path, is_module_loaded
):
    """The node is behind a TLS listener, which is closed and opened again."""
    tls = SSLContext(PROTOCOL_TLS_SERVER)
    pair = write_certificate(tmp_path, hosts=["127.0.0.1"])
    tls.load_cert_chain(pair.certificate, pair.key)
    (port,) = free_ports(1)
    connections = []

    async def copy(reader, writer):
        with suppress(OSError):
            while data := await reader.read(65_536):
                writer.write(data)
        if not writer.is_closing():
            writer.close()

    async def relay(reader, writer):
        if not server.is_serving():
            writer.close()
            return
        node_reader, node_writer = await asyncio.open_connection("127.0.0.1", int(node.url.rpartition(":")[2]))
        connections.extend([writer, node_writer])
        await asyncio.gather(copy(reader, node_writer), copy(node_reader, writer))

    def close(server):
        server.close()
        for writer in connections:
            if not writer.is_closing():
                writer.transport.abort()

    page = await (await browser.new_context(ignore_https_errors=True)).new_page()
    server = await asyncio.start_server(relay, "127.0.0.1", port, ssl=tls)
    try:
        await page.goto(f"https://127.0.0.1:{port}/#/{'verify' if is_module_loaded else 'blocks'}")
        await expect(page.locator("main:not([aria-busy])")).to_be_visible()
        await page.get_by_role("link", name="Overview", exact=True).click()
        await expect(page.locator(".tile")).to_have_count(4)
        close(server)
        await page.get_by_role("link", name="Verify").first.click()
        await expect(page.locator("main")).to_contain_text("The node is not responding.")
        if is_module_loaded:
            await page.get_by_label("Receipt").set_input_files(receipt)
            await expect(page.locator(".verdict")).to_contain_text("receipt.json: Not checked yet.")
            await page.get_by_label("or its genesis file").set_input_files(node.home / "genesis.json")
            await expect(page.get_by_text("Proven record")).to_be_visible()
            await page.get_by_label("or its genesis file").set_input_files([])
        server = await asyncio.start_server(relay, "127.0.0.1", port, ssl=tls)
        if not is_module_loaded:
            await page.get_by_label("Receipt").set_input_files(receipt)
        await expect(page.locator(".verdict")).to_contain_text("receipt.json: Proven, provided")
    finally:
        await close_page(page)
        close(server)


@pytest.mark.system("pdftotext")
async def test_printed_sheet_has_the_call_and_no_controls(page, node, receipt, tmp_path):
    await show(page, node, "verify")
    await page.get_by_label("or its genesis file").set_input_files(node.home / "genesis.json")
    await page.get_by_label("Receipt").set_input_files(receipt)
    await expect(page.get_by_text("Proven record")).to_be_visible()
    await page.pdf(path=tmp_path / "sheet.pdf", format="A4")
    text = await asyncio.to_thread(subprocess.check_output, ["pdftotext", tmp_path / "sheet.pdf", "-"], text=True)
    mos = f"{json.loads(receipt.read_text())['record']['quality']['mean']['mos_milli'] / 1000:.2f}"
    for part in ("receipt.json: Proven.", chain_id_of(node.genesis()).hex(), "Answered", "Ended", "UTC", mos, "Wh"):
        assert part in text
    assert not re.search("Overview|Choose File|Trusted genesis|Skip to|Metrics|passed", text)
    assert text.count("\f") == 1
