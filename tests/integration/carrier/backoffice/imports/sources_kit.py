"""A carrier with two partners, and requests about its sources."""

import re
import sqlite3
from contextlib import closing, contextmanager
from random import Random

from ledgerd.carrier.mediation.routed_calls.fingerprint import first_key_at
from tests.integration.legs.kit import DAY, MIDNIGHT_S, Call, Carrier
from tests.integration.service.virtual_kit import virtual_carrier
from tests.integration.service.whole_way_kit import until

HEADER = "Setup Time,Answer Time,Calling Number,Called Number,Billsec,Orig IP,Term IP\n"
NOON_S = MIDNIGHT_S + 12 * 3_600


@contextmanager
def carrier(folder, agent_config="", without_trunk=""):
    with virtual_carrier(folder, agent_config=agent_config, kind=Carrier) as alpha:
        alpha.add_partners(without_trunk=without_trunk)
        yield alpha


def make_day(days_back, switch=0):
    """Return three calls for each hour of a day."""
    dice = Random(2 * days_back + switch)
    midnight_s = MIDNIGHT_S - 86_400 * days_back
    return [
        Call(serial, midnight_s + 1_200 * at + dice.uniform(1, 999), dice.randint(20, 600), f"+442079{serial:06}")
        for at in range(72)
        for serial in [1_000 * days_back + 100 * switch + at]
    ]


def draw_calls(seed, count, seconds, since_s=NOON_S):
    draw = Random(seed)
    first = 2_000 * seed
    setups_s = sorted(since_s + draw.uniform(0, seconds) for _ in range(count))
    return [
        Call(serial, setup_s, draw.randint(5, 900), f"+4420{draw.randrange(10**8):08}")
        for serial, setup_s in enumerate(setups_s, start=first)
    ]


def export(calls):
    return HEADER + "".join(call.row() for call in calls)


def list_sources(alpha):
    return alpha.request("GET", "/v1/sources")


def review(alpha, period=DAY, partner="beta"):
    return alpha.request("GET", f"/chains/{partner}-own/v1/settlement/statements/{partner}/{period}")


def read_notice(alpha, period=DAY, partner="beta"):
    """Return the only notice of a period, which must have a value."""
    (notice,) = review(alpha, period, partner)["notices"]
    assert re.search(r"worth about [\d,.]+ EUR", notice), notice
    return notice


def list_copies_as_release_1_4(vault, partners, times):
    """List recorded calls as possible duplicates. times: the setup of each in milliseconds, and its seconds."""
    rows = [
        (first_key_at(setup_ms), content, partner, setup_ms, seconds, setup_ms, setup_ms)
        for content, (setup_ms, seconds) in enumerate(times)
        for partner in partners
    ]
    with closing(sqlite3.connect(vault / "vault.sqlite")) as db, db:
        db.executemany("INSERT INTO recorded_copy VALUES (?, ?, ?, ?, ?, ?, ?, 1)", rows)


def undo(alpha, file_id):
    """Undo an import, and return its file."""
    alpha.request("POST", f"/v1/sources/files/{file_id}/undo", {"reason": "Wrong time zone"})
    files = until(lambda: list_sources(alpha)["files"], lambda files: "undoing" not in [f["state"] for f in files])
    alpha.wait_until_idle()
    (file,) = [each for each in files if each["id"] == file_id]
    assert (file["state"], file["problem"]) == ("undone", "")
    return file
