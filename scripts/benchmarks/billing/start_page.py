"""The start page of ``ledgerd serve`` with 20 partners and a month of calls that are not billed yet.

The month is written straight into the settlement databases. The page's requests are then sent to the running service,
in the page's order, after each partner has had new calls.
"""
# ruff: noqa: S608 - the SQL is made of constants

import tempfile
import time
from contextlib import closing
from pathlib import Path
from statistics import median
from typing import Final, NamedTuple

from benchmarks.billing.carrier_directories import make_carriers
from benchmarks.billing.partners import (
    PARTNERS,
    WAIT_S,
    agree_with_all,
    deliver_calls,
    serving,
    serving_here,
    until_all_chains,
)
from benchmarks.report import Figure
from benchmarks.scale import scaled, sized
from ledger.genesis import chain_id_of
from ledger.util.time_units import DAY_MS, HOUR_MS
from ledgerd.base.runtime.clock import now_ms
from ledgerd.carrier.billing.legs.call_database import FILE_NAME, CallDatabase
from ledgerd.carrier.installation.directory import Carrier, Chain
from ledgerd.carrier.service.account_api.database_socket import open_database
from ledgerd.remote import Client

CALLS: Final = sized(10_000_000, 2_000) // PARTNERS
"""With each partner."""
DAYS: Final = scaled(30, 2)
HASHED_DAYS: Final = DAYS - 2 if CALLS // DAYS > 10_000 else 0
"""The service does not hash smaller days, such as the first."""
COUNT_DAYS: Final = "SELECT (SELECT count(*) FROM book.closed_day), (SELECT count(*) FROM book.day_tree)"
UNPAIRED_EVERY: Final = 1_000
"""One call in this many has only our record, and as many have another duration in the partner's."""
VIEWS: Final = scaled(5, 1)
NEW_CALLS: Final = 5 * PARTNERS
"""Before each view."""
WAIT_MS: Final = 300_000
SETTLED_COLUMNS: Final = """partner, outcome, why, direction, start_ms, prefix, destination, talk_ms_ours,
    talk_ms_theirs, price_ours, price_theirs, currency, record_ours, record_theirs, agreement, found_ms, trunk,
    shift_ms, height_ours, height_theirs, is_corrected, transit_key"""


class View(NamedTuple):
    """Milliseconds until the page has the amounts and tasks of all partners, and until these are up to date."""

    shown_ms: float
    current_ms: float


def run() -> list[Figure]:
    """Return the medians of several views."""
    with tempfile.TemporaryDirectory(prefix="ledgerd-bench-") as directory:
        hub, *partners = make_carriers(Path(directory), PARTNERS)
        api = Client(hub.api_url, hub.read_admin_token(), timeout_s=WAIT_S)
        with serving_here(partners):
            with serving(hub):
                agree_with_all(hub, partners, api, DAYS + 1)
                view_page(api, 0)
            for chain in hub.chains():
                write_month(chain)
            with serving(hub):
                until_all_chains(api, lambda chain: chain["sync"] == "in-step" and chain["agreements"])
                wait_until_days_close(hub)
                view_page(api, CALLS)
                views = []
                for number in range(VIEWS):
                    deliver_calls(hub, api, range(number * NEW_CALLS, (number + 1) * NEW_CALLS))
                    views.append(view_page(api, CALLS))
    shown_ms, current_ms = map(median, zip(*views, strict=True))
    label, note = f"the start page with {PARTNERS} partners", f"{CALLS * PARTNERS:,} calls"
    return [
        Figure("start_page_ms", label, shown_ms, "ms", target=500, at_most=True, note=note),
        Figure("start_page_current_ms", f"{label}, with the newest calls", current_ms, "ms"),
    ]


def view_page(api: Client, calls: int) -> View:
    """Send the requests of the page. calls: how many each partner has at least."""
    began_s = time.perf_counter()
    chains = api.get("/v1/chains")["chains"]
    api.get(f"/chains/{chains[0]['name']}/v1/settlement/session")
    overview, shown_s = api.get("/v1/overview?previous=true"), None
    while True:
        money = overview["money"]
        is_whole = money and not money["loading"] and len(overview["chains"]) == PARTNERS and overview["reconciliation"]
        if is_whole:
            shown_s = shown_s or time.perf_counter()
            if overview["is_current"] and not money["problems"]:
                break
        if time.perf_counter() > began_s + WAIT_S:
            raise RuntimeError(f"the page stays incomplete: {overview}")
        overview = api.get("/v1/overview")
    view = View(1e3 * (shown_s - began_s), 1e3 * (time.perf_counter() - began_s))
    counted = sum(size["calls"] for day in overview["reconciliation"]["days"] for size in day["outcomes"].values())
    if calls and (counted < calls * PARTNERS or len(money["partners"]) != PARTNERS):
        raise RuntimeError(f"the page has {counted} calls, and amounts for {len(money['partners'])} partners")
    return view


def write_month(chain: Chain) -> None:
    """Write calls with a partner that end an hour ago, half in each direction, to 200 destinations."""
    first_ms, genesis = now_ms() - HOUR_MS - DAYS * DAY_MS, chain.read_genesis()
    calls = f"""(SELECT range AS n, hash(range) >> 1 AS h, {first_ms} + n * {DAYS * DAY_MS // CALLS} AS ms,
        CASE h % 2 WHEN 0 THEN 'incoming' ELSE 'outgoing' END AS direction, (3300 + h % 200)::VARCHAR AS prefix,
        1 + (h >> 20) % 360000 AS talk_ms, (talk_ms // 1000)::INTEGER * 0.0001 AS price,
        lpad(lower(hex(hash(n // 1000))), 63, 'c') AS tx_id, n % {UNPAIRED_EVERY} AS kind FROM range({CALLS}))"""
    file = chain.settlement / FILE_NAME
    with closing(CallDatabase(file, chain_id_of(genesis), chain.carrier.name, WAIT_MS)) as tables:
        tables.db.execute(f"""
            INSERT INTO book.settled ({SETTLED_COLUMNS}) SELECT '{chain.name}', if(kind = 1, 'differs', 'matched'),
                if(kind = 1, 'duration', NULL), direction, ms, prefix, 'Destination ' || prefix, talk_ms,
                talk_ms + if(kind = 1, 9000, 0), price, price + if(kind = 1, 0.0009, 0), 'EUR',
                tx_id || 'a/' || n % 1000, tx_id || 'b/' || n % 1000, 1, ms, 'trunk-1', (h >> 8) % 200, 1, 1, FALSE, h
            FROM {calls} WHERE kind > 0;
            INSERT INTO book.record BY NAME SELECT -1 - n AS id, '{chain.name}' AS partner, 1 AS agreement,
                TRUE AS is_ours, tx_id || 'a/0' AS place, ms AS start_ms, ms AS answer_ms, talk_ms, h AS call_key,
                h AS number_key, ms AS final_ms, direction, prefix, 'Destination ' || prefix AS destination, price,
                'EUR' AS currency, 'trunk-1' AS trunk, 1 AS height
            FROM {calls} WHERE kind = 0;
            DELETE FROM book.closed_day; CHECKPOINT book""")


def wait_until_days_close(hub: Carrier) -> None:
    """Wait until the service has summed and hashed the past days, as it would have done during the month."""
    for chain in hub.chains():
        deadline_s = time.monotonic() + WAIT_S
        while True:
            with open_database(chain.settlement) as tables:
                ((summed, hashed),) = tables.fetch_rows(COUNT_DAYS)
                if summed >= DAYS - 1 and hashed >= HASHED_DAYS:
                    break
            if time.monotonic() > deadline_s:
                raise RuntimeError(f"the days with {chain.name} were not closed")
            time.sleep(scaled(2.0, 0.2))
