"""Three carriers with real nodes, agents and settlement services, and last month's calls through all three."""

import asyncio
import json
import re
import time
import urllib.request
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from pathlib import Path

import msgspec
from harness.cluster_agents import add_agent
from harness.local_processes import stop_all
from playwright.async_api import Locator, Page, expect

from ledgerd.base.runtime.keyfile import new_token, read_tokens
from ledgerd.setup.cluster import make_cluster
from ledgerd.setup.founding import DEFAULT_PARAMETERS
from tests.integration.carrier.settlement.carrier_commands import Carrier
from tests.integration.carrier.settlement.settle_run_kit import Settling
from tests.integration.cluster_kit import WarmAgent, WarmNode, wall_ms

ADDRESSES = {"alpha": "192.0.2.1", "beta": "192.0.2.2", "gamma": "192.0.2.3"}
DESTINATIONS = {"4477": "UK mobile", "331": "France fixed", "4930": "Germany Berlin", "234": "Nigeria"}
RATES = {
    "beta": {"4477": "0.12", "331": "0.03", "4930": "0.02", "234": "0.30"},
    "gamma": {"4477": "0.09", "331": "0.01", "4930": "0.03"},
}
"""Per started minute. beta loses money on Berlin, and gamma has no rate for Nigeria."""
CHAIN_MS = 90_000
"""What is signed has to become final, on a machine that does much else."""


def last_month() -> str:
    return f"{datetime.now(UTC).replace(day=1) - timedelta(days=1):%Y-%m}"


MONTH = last_month()
TAB_OF = {"Transit": "Calls", "Corrections": "Disputes", "Rates": "Agreements", "Trunks": "Agreements"}
"""A month whose last three days are within the chain's record window. Another month may end before a test runs."""


@dataclass(frozen=True)
class Call:
    number: int
    prefix: str
    minutes: int

    def charge(self, carrier: str) -> Decimal:
        return Decimal(RATES[carrier].get(self.prefix, 0)) * self.minutes


CALLS = [Call(n, "234" if n % 30 == 29 else list(DESTINATIONS)[n % 3], 2 + 7 * n % 23) for n in range(60)]


def write_deck(path: Path, rates: dict[str, str]) -> Path:
    rows = "".join(f"{prefix},{DESTINATIONS[prefix]},{rate},60/60,EUR\n" for prefix, rate in rates.items())
    path.write_text(f"prefix,destination,rate,increment,currency\n{rows}")
    return path


def post_calls(carrier: Carrier, calls: Sequence[Call], month: str = MONTH) -> None:
    """Post a carrier's CDRs of calls in the last three days of the month, as its Kamailio would."""
    chain = ["10.0.0.1", *ADDRESSES.values(), "10.0.0.2"]
    place = chain.index(ADDRESSES[carrier.name])
    month_end = (datetime.fromisoformat(f"{month}-01T00:00Z") + timedelta(days=31)).replace(day=1)
    documents = []
    for call in calls:
        setup_s = month_end.timestamp() - 3_600 * (call.number + 2)
        times = {"setup_time": setup_s, "start_time": setup_s + 5, "end_time": setup_s + 60 * call.minutes}
        documents.append(
            {name: f"{value:.3f}" for name, value in times.items()}
            | {"call_id": f"{call.number}@alpha.example", "from_tag": "1", "sip_code": "200"}
            | {"from": "sip:+442079460123@example.net", "to": f"sip:+{call.prefix}00900{call.number:03}@example.net"}
            | {"src_ip": chain[place - 1], "dst_ip": chain[place + 1]}
        )
    headers = {"Authorization": f"Bearer {carrier.agent.token}", "Content-Type": "application/json"}
    url = f"{carrier.agent.url}/v1/ingest/kamailio"
    with urllib.request.urlopen(urllib.request.Request(url, json.dumps(documents).encode(), headers), timeout=30):
        pass


@dataclass(frozen=True)
class Network:
    carriers: dict[str, Carrier]
    tokens: dict[str, str]
    """By the name of the token."""


@contextmanager
def three_carriers(home: Path, month: str) -> Iterator[Network]:
    parameters = msgspec.structs.replace(DEFAULT_PARAMETERS, slot_ms=250)
    cluster = make_cluster(home / "network", tuple(ADDRESSES), genesis_time_ms=wall_ms(), parameters=parameters)
    carriers, tokens = {}, {}
    for place in cluster.nodes:
        name, file = place.member_id, place.home / "tokens.json"
        roles = {f"billing-{name}": ["settle", "private"], f"audit-{name}": ["settle-read"]}
        made = {user: new_token(user, given) for user, given in roles.items()}
        tokens |= {user: text for user, (text, _) in made.items()}
        agent = add_agent(cluster, place)
        file.write_bytes(msgspec.json.encode([*read_tokens(file), *(kept for _, kept in made.values())]))
        carriers[name] = Carrier(WarmNode(place, ("--settle-folder", str(place.home / "settle"))), agent)
    running = [carrier.node for carrier in carriers.values()]
    try:
        start_all(running)
        for buyer, seller in (("alpha", "beta"), ("beta", "gamma")):
            deck = write_deck(home / f"{seller}.csv", RATES[seller])
            carriers[seller].said("mailbox")
            terms = ("--their-prices", deck, "--from", f"{month}-01", "--notice-days", 7)
            offered = carriers[buyer].said("propose", seller, *terms)
            carriers[seller].said("accept", buyer, offered.split()[-1])
            carriers[buyer].said("show", seller)
        services = []
        for name, carrier in carriers.items():
            partners = ["alpha", "gamma"] if name == "beta" else ["beta"]
            tables = "".join(f'\n[partners.{partner}]\naddress = "{ADDRESSES[partner]}"\n' for partner in partners)
            config = carrier.agent.config
            config.write_text(f'links = "{carrier.folder / "links"}"\n{config.read_text()}{tables}')
            services += [Settling(carrier), WarmAgent(carrier.agent)]
        running = [*services, *running]
        start_all(services)
        yield Network(carriers, tokens)
    finally:
        stop_all(running)


def start_all(processes) -> None:
    for process in processes:
        process.start()
    for process in processes:
        process.wait_ready()


@dataclass(frozen=True)
class Analyst:
    """A carrier's billing analyst, with a browser."""

    page: Page

    def __post_init__(self) -> None:
        self.page.set_default_timeout(CHAIN_MS)

    async def sign_in(self, token: str) -> None:
        await self.page.get_by_label("Token").fill(token)
        await self.page.get_by_role("button", name="Sign in").click()
        await self.sees("Signed in as")

    async def go(self, section: str) -> None:
        """Open a settlement page, through its tab."""
        tab = TAB_OF.get(section, section)
        await self._follow(self.page.get_by_role("navigation", name="Settlement").get_by_role("link", name=tab))
        if tab != section:
            await self._follow(self.page.get_by_role("navigation", name=tab).get_by_role("link", name=section))

    async def _follow(self, link: Locator) -> None:
        shown = await self.page.locator(".settlement").element_handle()
        is_elsewhere = not self.page.url.endswith(await link.get_attribute("href"))
        await link.click()
        if is_elsewhere:
            await shown.wait_for_element_state("hidden")
        await expect(link).to_have_attribute("aria-current", "page")

    async def take_task(self, text: str | re.Pattern[str]) -> None:
        """Wait for an item on the first page, and follow its link."""
        await self.go("To do")
        item = self.page.get_by_role("listitem").filter(has_text=text)
        await item.get_by_role("link").click()
        await expect(self.page.get_by_role("heading", level=1)).not_to_have_text("Settlement", timeout=CHAIN_MS)

    async def sees(self, *texts: str) -> None:
        for text in texts:
            await expect(self.page.get_by_role("main")).to_contain_text(text, timeout=CHAIN_MS)

    async def reload_until(self, target: Locator) -> None:
        """Reload a page that does not update itself, until it has caught up and ``target`` is there and enabled."""
        deadline = time.monotonic() + CHAIN_MS / 1000
        while True:
            await self.page.locator("main:not([aria-busy]) .settlement").wait_for()
            if await target.and_(self.page.locator(":not(:disabled)")).count():
                return
            assert time.monotonic() < deadline, await self.page.get_by_role("main").inner_text()
            await self.page.reload()

    async def press(self, button: str, *, confirm: bool = False) -> None:
        await self.page.get_by_role("button", name=button).click()
        if confirm:
            await self.page.get_by_role("dialog").get_by_role("button", name=button).click()

    async def assign(self, trunk: str, owner: str) -> None:
        """Assign an unknown trunk to a partner that runs ledgerd, or to none."""
        row = self.region("Trunks").get_by_role("row", name=trunk)
        await row.get_by_role("combobox").select_option(label=owner)
        await row.get_by_role("button", name="Assign").click()
        await self.page.get_by_role("dialog").get_by_role("button", name="Assign").click()
        await expect(row.get_by_role("cell", name=owner, exact=True)).to_be_visible(timeout=CHAIN_MS)

    def region(self, name: str) -> Locator:
        return self.page.get_by_role("region", name=name, exact=True).first

    async def download(self, button: str) -> bytes:
        async with self.page.expect_download() as download:
            await self.press(button)
        return await asyncio.to_thread(Path(await (await download.value).path()).read_bytes)
