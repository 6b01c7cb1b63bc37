"""Two analysts agree on terms in their browsers. Node, agent and settlement service run separately."""

import asyncio
import re

import msgspec
import pytest
from harness.cluster_agents import add_agent
from harness.local_processes import stop_all
from playwright.async_api import expect

from ledgerd.base.runtime.keyfile import new_token, read_tokens
from ledgerd.setup.cluster import make_cluster
from ledgerd.setup.founding import DEFAULT_PARAMETERS
from tests.browser.kit import BROWSER
from tests.browser.month_kit import (
    ADDRESSES,
    CALLS,
    CHAIN_MS,
    MONTH,
    RATES,
    Analyst,
    Network,
    post_calls,
    start_all,
    write_deck,
)
from tests.integration.carrier.settlement.carrier_commands import Carrier
from tests.integration.carrier.settlement.settle_run_kit import Settling
from tests.integration.cluster_kit import WarmAgent, WarmNode, get, wall_ms
from tests.integration.openapi_check import check_answer
from tests.kits.waiting import wait_until

pytestmark = [*BROWSER, pytest.mark.timeout(600)]
COMMAND_OR_OPTION = re.compile(r"ledger-settle|ledgerctl|ledger-agent|--[a-z]")


@pytest.fixture
def network(tmp_path):
    """Alpha's settlement service can read its governance key. Beta's key is offline."""
    parameters = msgspec.structs.replace(DEFAULT_PARAMETERS, slot_ms=250)
    cluster = make_cluster(tmp_path / "network", ("alpha", "beta"), genesis_time_ms=wall_ms(), parameters=parameters)
    carriers, tokens = {}, {}
    for place in cluster.nodes:
        name, file, agent = place.member_id, place.home / "tokens.json", add_agent(cluster, place)
        tokens[name], token = new_token(f"billing-{name}", ["settle"])
        file.write_bytes(msgspec.json.encode([*read_tokens(file), token]))
        carriers[name] = Carrier(WarmNode(place, ("--settle-folder", str(place.home / "settle"))), agent)
    nodes, services = [carrier.node for carrier in carriers.values()], list(map(Settling, carriers.values()))
    agent = agent_without_partners(carriers["alpha"])
    (carriers["beta"].home / "govern.pem").rename(tmp_path / "govern.pem")
    try:
        start_all(nodes)
        start_all([*services, agent])
        yield Network(carriers, tokens), agent
    finally:
        stop_all([*services, agent, *nodes])


def agent_without_partners(carrier):
    """Return an agent that knows where the keys of agreements will be, and lets the service assign trunks."""
    text, token = new_token("trunks", ["private", "settle"])
    tokens, config = carrier.agent.home / "ingest-tokens.json", carrier.agent.config
    tokens.write_bytes(msgspec.json.encode([*read_tokens(tokens), token]))
    (carrier.home / "agent-token").write_text(text)
    config.write_text(f'links = "{carrier.folder / "links"}"\n{config.read_text()}')
    return WarmAgent(carrier.agent)


async def test_an_offer_is_declined_and_the_next_one_accepted(browser, network, tmp_path):
    network, agent = network
    analysts, faults, sent, finished = [], [], [], []
    for name, carrier in network.carriers.items():
        page = await browser.new_page(viewport={"width": 1280, "height": 800})
        page.on("pageerror", lambda error: faults.append(str(error)))
        page.on("request", lambda request: sent.append(request))  # noqa: PLW0108 - must not be a built-in
        page.on("requestfinished", lambda request: finished.append(request))  # noqa: PLW0108
        analysts.append(Analyst(page))
        await page.goto(f"{carrier.node.url}/#/settlement")
        await analysts[-1].sign_in(network.tokens[name])
    alpha, beta = analysts
    keys = {"alpha": network.carriers["alpha"].home / "govern.pem", "beta": tmp_path / "govern.pem"}
    deck = write_deck(tmp_path / "beta rates.csv", RATES["beta"])
    try:
        await enable_offers(alpha, beta, keys, network.carriers["beta"].home)
        await refuse_bad_input(alpha, deck, tmp_path)
        await propose(alpha, "The partner's rate deck", deck)
        await beta.take_task("alpha proposes an agreement")
        await beta.sees("billing-alpha for alpha proposed", "Rates that you charge alpha", "0.3000")
        assert b"4477,UK mobile,0.12000000" in await beta.download("Download all rates")
        await beta.page.get_by_label("Comment").fill("<b>Weekly</b>, please")
        await beta.press("Decline the offer", confirm=True)
        await beta.sees("billing-beta for beta declined")
        await alpha.take_task("beta declined your offer")
        await alpha.sees("<b>Weekly</b>, please")

        await beta.go("Agreements")
        await beta.page.get_by_label("Billing cycle").select_option("Weekly")
        await propose(beta, "Your rate deck", deck, keys["beta"])
        await alpha.take_task("beta proposes an agreement")
        await alpha.sees("Weekly, time zone UTC", "Rates that beta charges you")
        await alpha.press("Accept the offer", confirm=True)
        await alpha.sees("Agreement 1 with beta", "billing-alpha for alpha accepted")
        await beta.go("To do")
        await expect(beta.region("Accounts")).to_contain_text("Weekly, UTC", timeout=CHAIN_MS)

        await assign_trunks(alpha, network.carriers["alpha"], agent)
        await beta.go("Trunks")
        await beta.sees("An agent is not responding")

        await beta.go("Rates")
        await beta.sees("Rates that you charge alpha", "0.3000")
        await beta.go("Agreements")
        await beta.sees("Weekly, time zone UTC", "The form has the terms of agreement 1")
        await expect(beta.page.get_by_label("Billing cycle")).to_have_value("week")
        await beta.page.get_by_role("link", name="Agreement 1").click()
        await beta.page.get_by_label("Governance key file").set_input_files(keys["beta"])
        await beta.press("End the agreement", confirm=True)
        await beta.sees("This agreement has been ended")
        await check_requests(sent, finished, keys["beta"])
        assert faults == []
    finally:
        for analyst in analysts:
            await analyst.page.close()


async def enable_offers(alpha, beta, keys, home):
    await alpha.take_task("You have no agreement with beta")
    await alpha.sees("Ask beta to enable offers")
    await beta.go("Agreements")
    for file, outcome in (
        (home / "secret", "secret is not a private key"),
        (keys["alpha"], "This is not an active governance key of beta"),
        (home / "submit.pem", "This is not an active governance key of beta"),
    ):
        await beta.page.get_by_label("Governance key file").set_input_files(file)
        await beta.press("Enable offers")
        await beta.sees(outcome)
    await beta.page.get_by_label("Governance key file").set_input_files(keys["beta"])
    await beta.press("Enable offers")
    await expect(beta.page.get_by_role("button", name="Enable offers")).to_be_hidden(timeout=CHAIN_MS)
    await alpha.reload_until(alpha.page.get_by_role("button", name="Preview"))


async def refuse_bad_input(alpha, deck, folder):
    async def refused(message):
        await alpha.press("Preview")
        await alpha.sees(message)
        assert not COMMAND_OR_OPTION.search(await alpha.page.get_by_role("main").inner_text())

    ours = alpha.page.get_by_label("Your rate deck")
    await refused("Your rate deck: at least one rate deck is required")
    await expect(ours).to_have_attribute("aria-invalid", "true")
    await alpha.page.get_by_label("The partner's rate deck").set_input_files(deck)
    for text, message in (
        ("Dear customer\n", "ours.csv"),
        ("prefix,rate,currency\n44,0.01,USD\n", "set “Partner's currency” to EUR"),
    ):
        (folder / "ours.csv").write_text(text)
        await ours.set_input_files(folder / "ours.csv")
        await refused(message)
    await ours.set_input_files([])
    await alpha.page.get_by_text("More terms").click()
    # A browser may list a zone that the server does not know.
    await alpha.page.get_by_label("Billing time zone").evaluate("list => list.add(new Option('Mars'))")
    await alpha.page.get_by_label("Billing time zone").select_option("Mars")
    await alpha.page.get_by_text("More terms").click()
    await refused("Billing time zone: unknown time zone")
    await expect(alpha.page.locator("[aria-invalid]")).to_have_attribute("name", "billing_timezone")
    await expect(alpha.page.get_by_label("Billing time zone")).to_be_focused()
    await alpha.page.get_by_label("Billing time zone").select_option("UTC")


async def propose(analyst, label, deck, key=None):
    await analyst.page.get_by_label(label).set_input_files(deck)
    await analyst.page.get_by_label("First day").fill(f"{MONTH}-01")
    await analyst.press("Preview")
    await analyst.sees("Preview of your offer", "Nigeria")
    if key:
        await analyst.page.get_by_label("Governance key file").set_input_files(key)
    await analyst.press("Send the offer")
    await analyst.sees("awaiting response", "can accept this offer until")


async def assign_trunks(alpha, carrier, agent):
    """Only the calls after the assignment are billed, also after a restart of the agent."""

    async def record(*calls):
        count = len(get(carrier.node, "/v1/records")["records"]) + len(calls)
        post_calls(carrier, calls)
        await asyncio.to_thread(
            wait_until, "records", lambda: len(get(carrier.node, "/v1/records")["records"]) == count
        )

    await record(*CALLS[:2])
    await alpha.go("Trunks")
    await alpha.assign(ADDRESSES["beta"], "beta")
    await alpha.press("Add a trunk")
    for owner, value, message in (
        ("beta", "sbc.example", "Invalid address"),
        ("Not a partner", ADDRESSES["beta"], "already assigned to beta"),
    ):
        await alpha.page.get_by_label("Belongs to").select_option(label=owner)
        await alpha.page.get_by_label("IP address, network").fill(value)
        await alpha.press("Save trunk")
        await alpha.page.get_by_role("dialog").get_by_role("button", name="Assign").click()
        await expect(alpha.page.get_by_role("dialog")).to_contain_text(message, timeout=CHAIN_MS)
        await alpha.press("Close")
    await record(CALLS[2])
    await asyncio.to_thread(lambda: (stop_all([agent]), start_all([agent])))
    await record(CALLS[3])
    await alpha.go("To do")
    await alpha.sees(f"you pay beta {sum(call.charge('beta') for call in CALLS[2:4])}\xa0EUR")
    await alpha.go("Trunks")
    await alpha.press("Remove", confirm=True)
    await expect(alpha.page.get_by_label(f"Partner for {ADDRESSES['beta']}")).to_be_visible(timeout=CHAIN_MS)


async def check_requests(sent, finished, key):
    """The key was never sent, and the last answer of each route is as the API's document says."""
    secret = key.read_text().split("PRIVATE KEY-----")[1].split()[1]
    assert not [request for request in sent if secret in (request.post_data or "")]
    # A response has no body if its request was aborted by a change of view.
    responses = [await request.response() for request in finished.copy()]
    latest = {
        (response.request.method, response.url.partition("/v1/")[2].partition("?")[0]): response
        for response in responses
        if response.status == 200 and re.search("/v1/settlement/(agreements(?!.*/rates/)|signatures)", response.url)
    }
    for (method, path), response in latest.items():
        check_answer(method, f"/v1/{path}", 200, "application/json", await response.json())
