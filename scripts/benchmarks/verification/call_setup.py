"""What it adds to a real call that two carriers arrange it: through Kamailio on both sides, with nodes and without."""

import asyncio
import sys
import tempfile
from contextlib import AsyncExitStack
from pathlib import Path
from statistics import median
from typing import Final

from benchmarks.report import Figure
from benchmarks.scale import scaled
from benchmarks.verification.call_load import Carrier
from benchmarks.verification.calls import running_carriers

sys.path.insert(0, str(Path(__file__).parents[2]))

from siplab.border import Border
from siplab.places import Place
from siplab.programs import missing_packages

PAIRS: Final = scaled(60, 2)
"""Of calls, one with nodes and one without, by turns: whatever else the machine does concerns both."""
WARM_UP: Final = scaled(3, 1)
PATIENCE: Final[dict[str, str]] = scaled({}, {"CALLS_WAIT_MS": "4000"})
"""Each of a smoke run's few calls must be announced, so its proxies wait for a node on a busy machine."""
ROUTING: Final = """
    $avp(way) = CUSTOMERS;
    if ($si == "{own}") {{
        $avp(way) = "sip:{other}";
    }}
"""


def run() -> list[Figure]:
    """Measure how much longer a call between two of four carriers takes until it is answered.

    No figure where Kamailio is not installed.
    """
    if packages := missing_packages():
        print(f"call_setup: needs {' '.join(packages)}", file=sys.stderr)
        return []
    with tempfile.TemporaryDirectory(prefix="ledgerd-bench-") as folder, running_carriers() as (_, _, carriers):
        arranged, plain = asyncio.run(_measure(carriers[0], carriers[1], Path(folder)))
    added_ms = 1000 * (median(arranged) - median(plain))
    return [
        Figure(
            "setup_added_ms",
            "added to a real call's set-up through two Kamailios, median",
            added_ms,
            "ms",
            target=10,
            at_most=True,
            note=f"{PAIRS} calls each way, by turns; the phone rings for 300 ms of {1000 * median(plain):.1f}",
        )
    ]


async def _measure(near_one: Carrier, far_one: Carrier, folder: Path) -> tuple[list[float], list[float]]:
    """Return the seconds until the answer, of calls with nodes and without."""
    numbers = [f"+{carrier.prefix}7946010" for carrier in (near_one, far_one)]
    async with AsyncExitStack() as stack:
        ways = []
        for name, asks in (("arranged", True), ("plain", False)):
            places = [Place(f"127.0.{2 + asks}.{number}") for number in (1, 2)]
            near, far = (Border(place, folder / f"{name}-{place.host}", has_voice=False) for place in places)
            for border, other, carrier in ((near, far, near_one), (far, near, far_one)):
                settings = {
                    "CARRIERS": f'"{other.place.host}"',
                    "INGEST_URL": '"http://127.0.0.1:1/v1/ingest/kamailio"',
                }
                if asks:
                    settings |= PATIENCE | {
                        "CALLS_URL": f'"http://{carrier.host}:{carrier.port}"',
                        "CALLS_TOKEN": f'"{carrier.token}"',
                    }
                stack.push_async_callback(border.close)
                address = ":".join(map(str, other.address))
                await border.open(settings, ROUTING.format(own=border.place.host, other=address))
            ways.append((near, far))
        taken: list[list[float]] = [[], []]
        for _ in range(WARM_UP + PAIRS):
            for (near, far), times in zip(ways, taken, strict=True):
                heard = await near.call(numbers[0], numbers[1])
                if heard.status != 200 or heard.call_id not in far.invites:
                    raise RuntimeError(f"a call was answered {heard.status}")
                times.append(heard.setup_s)
        marked = [invite.one("X-Call-Verdict") for invite in ways[0][1].invites.values()]
        if marked.count("announced") < 0.9 * len(marked):
            raise RuntimeError(f"{marked.count('announced')} of {len(marked)} calls were announced")
        return taken[0][WARM_UP:], taken[1][WARM_UP:]
