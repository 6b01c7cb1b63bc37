"""The rate schedule at real sizes: a year of weekly decks, large US decks, and a deck beyond the limit."""
# ruff: noqa: S311 - the rates are made up

import base64
import gzip
import json
import tempfile
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from random import Random
from statistics import median
from typing import Final

from benchmarks.billing.carrier_directories import make_carriers
from benchmarks.billing.partners import WAIT_S, serving
from benchmarks.report import Figure
from benchmarks.rigs.processes import peak_bytes, rss_bytes, run_python, tree_cpu_s
from benchmarks.scale import scaled, sized
from ledger.util.time_units import DAY_MS
from ledgerd.base.runtime.clock import now_ms
from ledgerd.carrier.installation.directory import Carrier
from ledgerd.rating.decks.deck_database import DECK_ROWS_MAX
from ledgerd.rating.periods import format_day
from ledgerd.remote import ApiFault, Client

WEEKS: Final = scaled(52, 2)
PREFIXES: Final = sized(50_000, 50)
CHANGED_SHARE: Final = 0.1
US_ROWS: Final = sized(200_000, 10)
SAMPLES: Final = scaled(3, 1)


def run() -> list[Figure]:
    """Measure the real service and command."""
    with tempfile.TemporaryDirectory(prefix="ledgerd-bench-") as directory:
        (hub,) = make_carriers(Path(directory), 0)
        api = Client(hub.api_url, hub.read_admin_token(), timeout_s=WAIT_S)
        return [*measure_year(hub, api), *measure_us_deck(hub, 1), *measure_us_deck(hub, 10)]


def weekly_decks() -> Iterator[tuple[str, bytes]]:
    """Yield the day and the file of each full deck. Some rates change, and increases start a week later."""
    random, first_day = Random(0), now_ms() // DAY_MS - 7 * WEEKS
    codes = sorted(f"{random.choice((33, 44, 49, 55, 91))}{code}" for code in random.sample(range(10, 10**6), PREFIXES))
    rates = {code: random.randrange(50, 2_000) for code in codes}
    for day in range(first_day, first_day + 7 * WEEKS, 7):
        rows, dates = (
            ["Prefix,Destination,Rate (EUR/min),Increment,Effective Date"],
            [format_day(day), format_day(day + 7)],
        )
        for code, old in rates.items():
            if day > first_day and random.random() < CHANGED_SHARE:
                rates[code] = max(old + random.randint(-20, 20), 1)
            rows.append(f"{code},Destination {code[:4]},0.{rates[code]:04},1/1,{dates[rates[code] > old]}")
        yield dates[0], "\n".join(rows).encode()


def upload(api: Client, pid: int, path: str, deck: bytes, **fields: object) -> float:
    """Send a supplier's deck, and return the CPU time of the service and its worker."""
    body = json.dumps({"their_prices": {"name": "rates.csv", "data": base64.b64encode(deck).decode()}, **fields})
    before_s = tree_cpu_s(pid)
    api.post(path, body.encode(), content_type="application/json")
    return tree_cpu_s(pid) - before_s


def wait_for_account(api: Client) -> None:
    deadline_s = time.monotonic() + WAIT_S
    while time.monotonic() < deadline_s:
        with suppress(ApiFault):
            if api.get("/chains/beta-own/v1/settlement/accounts")["accounts"]:
                return
        time.sleep(0.2)
    raise RuntimeError("the account did not open")


def measure_start(hub: Carrier, api: Client) -> tuple[float, float]:
    """Return the CPU seconds until the account is shown, and the megabytes then."""
    samples = []
    for _ in range(SAMPLES):
        with serving(hub) as pid:
            wait_for_account(api)
            samples.append((tree_cpu_s(pid), rss_bytes(pid) / 1e6))
    seconds, megabytes = map(median, zip(*samples, strict=True))
    return seconds, megabytes


def measure_year(hub: Carrier, api: Client) -> list[Figure]:
    decks = weekly_decks()
    day, deck = next(decks)
    with serving(hub) as pid:
        added_s = upload(api, pid, "/v1/partners", deck, partner="beta", terms={"first_day": day})
        wait_for_account(api)
        refusal = measure_refusal(api, pid, day)
    first_start_s, first_mb = measure_start(hub, api)
    (file,) = hub.path.rglob("rates.sqlite")
    first_disk_mb = file.stat().st_size / 1e6
    with serving(hub) as pid:
        wait_for_account(api)
        uploads_s = [upload(api, pid, "/v1/partners/beta/rates", deck, first_day=day) for day, deck in decks]
        wait_for_account(api)
    last_start_s, last_mb = measure_start(hub, api)
    first_s, last_s = median(uploads_s[:SAMPLES]), median(uploads_s[-SAMPLES:])

    def ratio(key: str, what: str, first: float, last: float, unit: str) -> Figure:
        label, note = f"{what} after {WEEKS} decks, over that after one", f"{last:.2f} against {first:.2f} {unit}"
        return Figure(key, label, last / first, "x", target=1.2, at_most=True, note=note)

    disk_note = f"{first_disk_mb:.1f} MB after one"
    return [
        ratio("rates_rss_ratio", "memory", first_mb, last_mb, unit="MB"),
        ratio("rates_start_ratio", "CPU time to start", first_start_s, last_start_s, unit="s"),
        ratio("rates_upload_ratio", "CPU time for an upload", first_s, last_s, unit="s"),
        Figure("rates_add_s", f"CPU time to add a partner with {PREFIXES:,} prefixes", added_s, "s"),
        Figure("rates_disk_mb", f"the schedule after {WEEKS} decks", file.stat().st_size / 1e6, "MB", note=disk_note),
        *refusal,
    ]


def measure_refusal(api: Client, pid: int, day: str) -> list[Figure]:
    deck = gzip.compress(b"prefix,rate,increment\n" + b"44,0.01,1/1\n" * (DECK_ROWS_MAX + 10), 1)
    before_bytes, began_s = peak_bytes(pid), time.monotonic()
    try:
        upload(api, pid, "/v1/partners/beta/rates", deck, first_day=day)
    except ApiFault as error:
        if "too many rows" not in str(error):
            raise
    else:
        raise RuntimeError("a deck beyond the limit was accepted")
    seconds, growth_mb = time.monotonic() - began_s, (peak_bytes(pid) - before_bytes) / 1e6
    note = f"the service grew by {growth_mb:.0f} MB"
    return [Figure("rates_refusal_s", "refusing too large a deck", seconds, "s", target=5, at_most=True, note=note)]


def measure_us_deck(hub: Carrier, times: int) -> list[Figure]:
    random, rows, file = Random(times), US_ROWS * times, hub.path.parent / "us.csv"
    with file.open("w") as deck:
        deck.write("Prefix,Interstate,Intrastate,Indeterminate,Increment,Currency\n")
        for code in range(1_200_000 * times, 1_200_000 * times + 3 * rows, 3):
            deck.write(f"{code},{','.join(f'0.{random.randrange(500, 20_000):06}' for _ in range(3))},6/6,USD\n")
    words = ["partner", "add", f"us-{times}", "--their-prices", str(file), "--home", str(hub.path)]
    done = run_python(["-m", "ledgerd.cli.ledgerctl", *words])
    key, label = f"rates_us_deck_{times}x", f"a US deck of {rows:,} rows with three rates each"
    return [
        Figure(f"{key}_s", label, done.took_s, "s"),
        Figure(f"{key}_mb", f"{label}, peak memory", done.rss_mb * 2**20 / 1e6, "MB", target=1_000, at_most=True),
    ]
