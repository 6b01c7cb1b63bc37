"""Chains for tests of the table of records, and a plain model of what the table must answer."""

from collections import Counter
from itertools import islice
from random import Random
from typing import NamedTuple

from harness.synthetic_records import Traffic, generate_records
from msgspec import to_builtins
from msgspec.structs import replace

from ledger.cdr import CallRecord, talk_ms
from ledger.codec import encode
from ledger.transaction import tx_id_of
from ledger.util.time_units import DAY_MS, HOUR_MS
from ledgerd.node.api.records.figures import compute_figures
from ledgerd.node.api.records.filters import read_filters
from ledgerd.node.api.records.search_pages import ORDERS, read_page
from ledgerd.node.api.records.table.record_table import RecordTable
from ledgerd.node.api.records.table.upkeep import Upkeep
from tests.integration.api_node import KEY, MEMBER, NOW_MS, STRANGER, ApiNode, sign

RECORDS = list(islice(generate_records(Traffic(seed=5, start_ms=NOW_MS - 3 * HOUR_MS)), 60))
KEYS = {MEMBER: KEY, "carrier-b": STRANGER}
SECRET = b"the member's secret"


async def take(node, start):
    """Make twenty more records final."""
    await node.submit_transactions([encode(sign([encode(record) for record in RECORDS[start : start + 20]]))])
    await node.tick(3)


def opened(node, directory, retention=None, secret=SECRET):
    """Return the node's table with all background work done."""
    table = RecordTable(node.store, node.genesis, directory, secret=secret)
    settle(table, Upkeep(table, retention, node.clock))
    return table


def settle(table, upkeep):
    while upkeep.step() or upkeep.archive_step() or table.step() or upkeep.step():
        pass


def count(table):
    return len(search(table, {}))


def search(table, query, order="newest", limit=1000):
    """Return the records of all pages."""
    records, token = [], ""
    while True:
        with table.query() as session:
            page = read_page(session, read_filters(query, KEYS), order=ORDERS[order], limit=limit, page=token)
        records, token = records + to_builtins(page.records), page.next_page
        if not token:
            return records


def figures(table, query, by=()):
    with table.query() as session:
        return to_builtins(compute_figures(session, read_filters(query, KEYS), by)._asdict())


class Row(NamedTuple):
    """A final record, as the test submitted it."""

    height: int
    tx_id: str
    index: int
    member: str
    counts: bool
    record: CallRecord


class History:
    """A chain over several days, with late records and duplicates."""

    def __init__(self, seed):
        self.node, self.rows, self._random, self._seen = ApiNode(), [], Random(seed), set()

    async def add_block(self, after_ms, size=12):
        """Let time pass, and make a transaction final."""
        node, draw = self.node, self._random
        node.now_ms += after_ms
        await node.tick(2)
        member = draw.choice(list(KEYS))
        recent = [
            row.record for row in self.rows if row.member == member and row.record.setup_ms > node.now_ms - DAY_MS
        ]
        records = [self._call() for _ in range(size)] + draw.sample(recent, min(len(recent), 2))
        tx = sign([encode(record) for record in records], key=KEYS[member], member_id=member, created_ms=node.now_ms)
        (result,) = await node.submit_transactions([encode(tx)])
        assert result.error is None
        await node.tick(3)
        tx_id = tx_id_of(tx.envelope)
        for index, record in enumerate(records):
            counts = (member, record.call_commitment) not in self._seen
            self._seen.add((member, record.call_commitment))
            self.rows.append(Row(node.transaction_status(tx_id).height, tx_id.hex(), index, member, counts, record))

    def _call(self):
        draw = self._random
        call = draw.choice(RECORDS)
        age_ms = draw.randrange(draw.choice([1_000, 1_000, 60_000, HOUR_MS, 3 * DAY_MS, 34 * DAY_MS]))
        shift_ms = self.node.now_ms - age_ms - call.end_ms
        if draw.random() < 0.2:
            # The first or the last millisecond of an hour.
            shift_ms -= (call.setup_ms + shift_ms) % HOUR_MS + draw.randrange(2)
        times = {
            name: value and value + shift_ms
            for name in ("setup_ms", "answer_ms", "end_ms")
            for value in [getattr(call, name)]
        }
        return replace(call, **times, call_commitment=draw.randbytes(16))


async def history_of(seed, blocks):
    history, draw = History(seed), Random(seed)
    for _ in range(blocks):
        await history.add_block(draw.choice([0, 0, 0, 0, HOUR_MS, DAY_MS]))
    return history


def matching(rows, query):
    tests = {
        "from": lambda row, value: row.record.setup_ms >= int(value),
        "until": lambda row, value: row.record.setup_ms < int(value),
        "carrier": lambda row, value: row.member == value,
        "sip": lambda row, value: row.record.sip_code // 100 == int(value[0]),
        "mos_method": lambda row, value: (
            (row.record.quality.method.name.lower() if row.record.quality else "none") == value
        ),
        "talk_above": lambda row, value: talk_ms(row.record) > 1000 * int(value),
        "counts": lambda row, value: value == "any" or row.counts == (value == "yes"),
    }
    return [row for row in rows if all(tests[name](row, value) for name, value in ({"counts": "yes"} | query).items())]


def expected_sums(rows):
    records = [row.record for row in rows]
    mos = [record.quality.mean.mos_milli for record in records if record.quality]
    return {
        "records": len(records),
        "answered": sum(record.answer_ms > 0 for record in records),
        "talk_ms": sum(map(talk_ms, records)),
        "billed_s": sum(-(-talk_ms(record) // 1000) for record in records),
        "octets": sum(record.octets_sent + record.octets_received for record in records),
        "co2_ug": sum(record.energy.co2_ug for record in records if record.energy),
        "records_without_energy": sum(record.energy is None for record in records),
        "talk_ms_without_energy": sum(talk_ms(record) for record in records if record.energy is None),
        "mos": (len(mos), sum(mos), min(mos, default=None), sum(value < 3600 for value in mos)),
    }


def actual_sums(view):
    scales = view["mos"]
    rated, total, poor = (sum(scale[name] for scale in scales) for name in ("count", "sum_milli", "poor"))
    least = min((scale["minimum_milli"] for scale in scales), default=None)
    return {name: view[name] for name in expected_sums([])} | {"mos": (rated, total, least, poor)}


def check_figures(table, rows, query, by=()):
    """Assert that the figures equal a scan of ``rows``."""
    answer, rows = figures(table, query, by), matching(rows, query)
    total, times = answer["total"], [row.record.setup_ms for row in rows]
    assert actual_sums(total) == expected_sums(rows), query
    assert (total["from_ms"], total["until_ms"]) == (min(times, default=None), max(times, default=None))
    bins = sum((Counter(dict(enumerate(scale["bins"]))) for scale in total["mos"]), Counter())
    assert bins == Counter((row.record.quality.mean.mos_milli - 1000) // 100 for row in rows if row.record.quality)
    for name in by:
        width_ms, groups = {"minute": 60_000, "hour": HOUR_MS, "day": DAY_MS}.get(name), {}
        for row in rows:
            if row.record.setup_ms >= answer["groups"][name]["from_ms"]:
                groups.setdefault(row.record.setup_ms // width_ms * width_ms if width_ms else row.member, []).append(
                    row
                )
        actual = {row.get("start_ms") or row["member_id"]: actual_sums(row) for row in answer["groups"][name]["rows"]}
        assert actual == {key: expected_sums(group) for key, group in groups.items()}, (query, name)


def check_table(table, rows):
    """Assert that each record from ``from_height`` on is in the table exactly once, and in its sums."""
    rows = [row for row in rows if table.progress.from_height <= row.height <= table.progress.height]
    actual = table.read('SELECT tx_id, "index", counts, end_ms FROM record')
    assert sorted(actual) == sorted((row.tx_id, row.index, row.counts, row.record.end_ms) for row in rows)
    check_figures(table, rows, {}, ["hour"])


def files_on_disk(directory):
    return {str(path.relative_to(directory)) for path in directory.glob("*/*")}
