"""The explorer of a standalone node, which needs a token for reading."""

import re

import pytest
from harness.local_processes import stop_all
from playwright.async_api import expect

from ledgerd.base.runtime.keyfile import ROLES, edit_tokens, new_token
from ledgerd.setup.cluster import make_cluster
from tests.browser.explorer_kit import show, views
from tests.browser.kit import BROWSER
from tests.integration.cluster_kit import Feeder, WarmNode, is_final, wall_ms
from tests.kits.waiting import wait_until

pytestmark = [*BROWSER, pytest.mark.usefixtures("token_for_reading")]


async def test_calls_are_shown_only_to_a_token_that_may_read(page, faults, tmp_path):
    cluster = make_cluster(tmp_path / "net", ["solo"], genesis_time_ms=wall_ms())
    node = WarmNode(cluster.nodes[0])
    (proxy, proxy_entry), (reader, reader_entry) = new_token("proxy", ["cdr"]), new_token("reader", ["read"])
    with edit_tokens(node.place.home / "tokens.json") as tokens:
        tokens += [proxy_entry, reader_entry]
    form = page.get_by_role("form", name="Sign in")

    async def sign_in(token):
        await form.get_by_label("Token").fill(token)
        await form.get_by_role("button", name="Sign in").click()

    node.start()
    try:
        node.wait_ready()
        tx_id = Feeder(cluster).send(node)
        wait_until("the calls are final", lambda: is_final(node, tx_id))
        await page.goto(node.url)
        await sign_in(proxy)
        await expect(form.get_by_role("alert")).to_contain_text("role")
        await sign_in(reader)
        await expect(form).to_have_count(0)
        await expect(page.get_by_role("main").get_by_text("solo").first).to_be_visible()
        assert [fault for fault in faults if "status of 401" not in fault and "status of 403" not in fault] == []
        faults.clear()
        await page.reload()
        await expect(page.get_by_role("main").get_by_text("solo").first).to_be_visible()
        await page.get_by_role("button", name="Sign out").click()
        await expect(form).to_be_visible()
        await expect(page.get_by_role("button", name="Sign out")).to_have_count(0)
        assert reader not in await page.evaluate("JSON.stringify(sessionStorage)")
        await page.goto("about:blank")
        faults[:] = [fault for fault in faults if "status of 401" not in fault]
    finally:
        stop_all([node])


async def test_every_page_opens_or_names_the_missing_role(page, faults, tmp_path):
    """No page blames the node for a token that is mistyped, lacks a role or was revoked."""
    cluster = make_cluster(tmp_path / "net", ["solo"], genesis_time_ms=wall_ms())
    node = WarmNode(cluster.nodes[0])
    tokens = {role: new_token(f"only-{role}", [role]) for role in ROLES}
    with edit_tokens(node.place.home / "tokens.json") as entries:
        entries += [entry for _, entry in tokens.values()]
    form = page.get_by_role("form", name="Sign in")
    blame = page.get_by_text(re.compile("returned an error|cannot be reached|not responding|^not connected$"))

    async def sign_in(token):
        await form.get_by_label("Token").fill(token)
        await form.get_by_role("button", name="Sign in").click()

    node.start()
    try:
        node.wait_ready()
        tx_id = Feeder(cluster).send(node)
        wait_until("the calls are final", lambda: is_final(node, tx_id))
        await show(page, node, "verify")
        await sign_in("lt_\N{CYRILLIC SMALL LETTER A}")
        await expect(form.get_by_role("alert")).to_contain_text("This token is not valid")
        await sign_in(f"“{tokens['read'][0]}\N{ZERO WIDTH SPACE}” ")
        await expect(form).to_have_count(0)
        await show(page, node, "calls")
        await expect(page.get_by_role("form", name="Filter")).to_be_visible()

        paths = [path.replace("/dev", "/solo") for path in views([tx_id.hex()] * 2) if "?" not in path]
        for role, (token, _) in tokens.items():
            await page.evaluate("(token) => sessionStorage.setItem('ledgerd-token', token)", token)
            await page.reload()
            may_read = role in {"read", "private", "settle-read", "settle"}
            for path in [*paths, "verify", "call", "number", "own", "pairs", "settlement"]:
                await show(page, node, path)
                await expect(blame.filter(visible=True), f"{role}: {path}").to_have_count(0)
                # Senders may see some pages, such as those of their own transactions.
                if may_read and path in paths:
                    await expect(form, f"{role}: {path}").to_have_count(0)
                elif not may_read and path in {"", "calls", "quality", "energy"}:
                    await expect(form, f"{role}: {path}").to_contain_text("does not have the read role")

        await page.evaluate("(token) => sessionStorage.setItem('ledgerd-token', token)", tokens["read"][0])
        await show(page, node, "member/solo")
        await expect(form).to_have_count(0)
        with edit_tokens(node.place.home / "tokens.json") as entries:
            entries.remove(tokens["read"][1])
        await expect(form.get_by_role("alert")).to_contain_text("This token is not valid")
        await page.goto("about:blank")
        faults[:] = [fault for fault in faults if "Failed to load resource" not in fault]
    finally:
        stop_all([node])
