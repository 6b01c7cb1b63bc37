"""Settlement at volume: following 20 partners behind a month of history, and the statement of such a month.

The history is written straight into the database, in the order in which it would have arrived, 1 % of it up to 30 days
late. Its days are closed as the service would have done, except the last, and one more is reopened by late calls.
The new records are read from blocks. Called numbers come from a table, as an agent on another machine would
return them. Each figure is measured in a process of its own, so that its memory is known.
"""
# ruff: noqa: S608 - the SQL is made of constants

import gc
import random
import resource
import tempfile
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Sequence
from concurrent.futures import ProcessPoolExecutor
from contextlib import closing
from hashlib import sha256
from itertools import batched
from multiprocessing import get_context
from pathlib import Path
from typing import Final, NamedTuple

from benchmarks.billing.settle_follow import PRICES, make_block, make_linked_transaction
from benchmarks.billing.start_page import SETTLED_COLUMNS
from benchmarks.report import Figure
from benchmarks.scale import scaled, sized
from ledger.cdr import CallRecord, Leg, ReleasedBy, Service
from ledger.codec import ZERO32
from ledger.genesis import Genesis, chain_id_of
from ledger.partner_references import ReferencedCall, ReferenceSecret, compute_reference_tokens
from ledger.record_summary import record_keys
from ledger.util.time_units import DAY_MS, MINUTE_MS
from ledgerd.audit.chain.raw_blocks import RawBlock
from ledgerd.carrier.billing.formats.statement import new_period
from ledgerd.carrier.billing.legs.call_database import FILE_NAME, KEYS_SUFFIX, CallDatabase
from ledgerd.carrier.billing.legs.partner_records import RecordsToMatchReader, RecordToMatch, short_token
from ledgerd.carrier.billing.postings.books import Basis, Books
from ledgerd.carrier.billing.postings.posting import draft_statement
from ledgerd.carrier.billing.sums import call_sums
from ledgerd.carrier.billing.sums.call_sums import Breakdown, make_call_groups, read_call_sums
from ledgerd.carrier.billing.sums.day_trees import find_days_to_hash, hash_day, sum_calls
from ledgerd.carrier.billing.terms.partner_terms import PartnerTerms
from ledgerd.carrier.service.account_api.database_socket import open_database, serve_socket
from ledgerd.carrier.settlement.calls.live_matching import HashedCalledNumber, LiveMatcher
from ledgerd.commands import GC_OBJECTS
from ledgerd.records.partners.day_keys import key_of_day
from ledgerd.setup.cluster import make_cluster

OURS: Final = "carrier"
PARTNERS: Final = [f"partner-{number:02}" for number in range(20)]
FIRST_DAY: Final = 20_819
DAYS: Final = 30
NOW_MS: Final = (FIRST_DAY + DAYS) * DAY_MS
MONTH_CALLS: Final = sized(30_000_000, 3_000)
"""Answered calls with the first partner."""
SEEN_RECORDS: Final = sized(4_000_000, 2_000)
"""Earlier records among which duplicates are looked for."""
BLOCKS: Final = scaled(12, 2)
BLOCK_CALLS: Final = scaled(10_000, 200)
SMALL_BLOCKS: Final = scaled(20, 2)
SMALL_BLOCK_CALLS: Final = 120
LATE_SHARE: Final = 0.01
MISSING_SHARE: Final = 0.01
"""Calls that only we record."""
DELAYED_SHARE: Final = 0.25
"""Calls whose second record is in the next block."""
REOPENED_DAY: Final = FIRST_DAY + DAYS // 2
LATE_CALLS: Final = 10
"""They arrive for that day just before the statement is made."""
WAIT_MS: Final = 300_000
RSS_MB_MAX: Final = 1_024


class Cost(NamedTuple):
    """Time and memory for a statement."""

    took_s: float
    cpu_s: float
    rss_mb: float


class Following(NamedTuple):
    """CPU time and memory for following the chain."""

    records_per_s: float
    small_step_ms: float
    rss_mb: float


class Traffic:
    """Makes blocks of calls with all partners. Every second partner changes Call-IDs, and each has another clock.

    Attributes:
        outcomes: what the calls must result in.
    """

    def __init__(self, genesis: Genesis) -> None:
        self._chain_id, self._random = chain_id_of(genesis), random.Random(1)  # noqa: S311 - the same each time
        self.links = [
            ReferenceSecret(name, 1, FIRST_DAY - 1, None, sha256(name.encode()).digest()) for name in PARTNERS
        ]
        self.numbers: dict[bytes, HashedCalledNumber] = {}
        self.outcomes = Counter[str]()
        self._height = 0
        self._delayed: list[tuple[str, CallRecord, ReferencedCall, ReferenceSecret]] = []

    def make_block(self, calls: int, *, is_last: bool = False) -> RawBlock:
        """Return the next block, with a transaction of each carrier."""
        self._height += 1
        draw, rows, self._delayed = self._random, self._delayed, []
        for _ in range(calls):
            index, number = draw.randrange(len(PARTNERS)), self.outcomes.total()
            talk_ms, link = int(draw.expovariate(1 / 180_000)), self.links[index]
            late_ms = draw.randrange((DAYS - 1) * DAY_MS) if draw.random() < LATE_SHARE else 0
            start_ms = NOW_MS + DAY_MS // 2 + 1_000 * self._height - talk_ms - late_ms
            # Hashes of different days never match, so no call begins just before midnight.
            start_ms -= 2 * MINUTE_MS * (start_ms % DAY_MS > DAY_MS - MINUTE_MS)
            call = ReferencedCall(start_ms, f"{number}@sbc", f"+{3_000 + number % 2_000}{number:07}")
            rows.append((OURS, record := self._make_record(start_ms, talk_ms, Leg.ORIGINATING), call, link))
            self._note_number(record, call, link)
            is_missing = draw.random() < MISSING_SHARE
            self.outcomes["waiting" if is_missing else "matched"] += 1
            if not is_missing:
                start_ms += 2_000 * index + draw.randrange(100)
                call = call._replace(setup_ms=start_ms, call_id=call.call_id + "-b2b" * (index % 2))
                theirs = link.member_id, self._make_record(start_ms, talk_ms, Leg.TERMINATING), call, link
                (self._delayed if draw.random() < DELAYED_SHARE and not is_last else rows).append(theirs)
        by_sender = defaultdict[str, list[tuple[CallRecord, ReferencedCall, ReferenceSecret]]](list)
        for sender, *row in rows:
            by_sender[sender].append(tuple(row))  # type: ignore[arg-type]
        return make_block(
            self._height,
            [
                make_linked_transaction(self._chain_id, sender, list(some))
                for sender, sent in by_sender.items()
                for some in batched(sent, 1_000, strict=False)
            ],
        )

    def _make_record(self, start_ms: int, talk_ms: int, leg: Leg) -> CallRecord:
        answer_ms = start_ms + 4_000
        return CallRecord(
            *(1, Service.VOICE, leg, ZERO32, self._random.randbytes(16), start_ms, answer_ms, answer_ms + talk_ms),
            *(200, 16, ReleasedBy.CALLER, 0, 0, 0, 0, 0, None, None, None),
        )

    def _note_number(self, record: CallRecord, call: ReferencedCall, link: ReferenceSecret) -> None:
        first = call.setup_ms // MINUTE_MS - 5
        minutes = [ReferencedCall((first + after) * MINUTE_MS, "", call.called) for after in range(11)]
        tokens = compute_reference_tokens(key_of_day(link, call.setup_ms // DAY_MS), minutes)
        hashes = [short_token(token.number) or 0 for token in tokens]
        (key,) = record_keys(OURS, [record])
        self.numbers[key] = HashedCalledNumber(call.called[1:5], int(call.called), first, hashes, is_from_partner=False)


def _open(directory: Path, genesis: Genesis) -> closing[CallDatabase]:
    return closing(CallDatabase(directory / FILE_NAME, chain_id_of(genesis), OURS, WAIT_MS))


def _write_history(directory: Path, genesis: Genesis) -> None:
    """Write a month of matched calls with the first partner, and earlier records of all partners."""

    def rows(count: int) -> str:
        return f"""(SELECT range AS n, hash(range) >> 1 AS h, {FIRST_DAY * DAY_MS} + n * {DAYS * DAY_MS // count} AS ms,
            ms - CASE WHEN h % 100 = 0 THEN (h >> 8)::BIGINT % (ms - {FIRST_DAY * DAY_MS} + 1) ELSE 0 END AS start_ms,
            (ms - {FIRST_DAY * DAY_MS}) // 1000 + 1 AS height FROM range({count}))"""

    with _open(directory, genesis) as tables:
        tables.db.execute(f"""SET threads = 2; SET memory_limit = '2GiB';
            INSERT INTO book.settled ({SETTLED_COLUMNS}) SELECT '{PARTNERS[0]}', 'matched', NULL,
                CASE h % 2 WHEN 0 THEN 'incoming' ELSE 'outgoing' END, start_ms, (3000 + h % 2000)::VARCHAR,
                'Destination ' || h % 2000 // 10, 1 + (h >> 20) % 360000 AS talk_ms, talk_ms,
                (talk_ms // 1000)::INTEGER * 0.0001 AS price, price, 'EUR', tx_id || 'a/' || n % 1000,
                tx_id || 'b/' || n % 1000, 1, ms, 'trunk-1', 0, height, height, FALSE, h
            FROM (SELECT *, lpad(lower(hex(hash(n // 1000))), 63, 'c') AS tx_id FROM {rows(MONTH_CALLS)});
            INSERT INTO book.seen SELECT 'partner-' || lpad((h % 20)::VARCHAR, 2, '0'), n % 2 = 0, n::VARCHAR, h,
                hash(h) >> 1, start_ms, start_ms, 1, 0, FALSE, NULL FROM {rows(SEEN_RECORDS)};
            UPDATE book.about SET last_id = {SEEN_RECORDS}, time_ms = {NOW_MS}; CHECKPOINT book""")
        tables.duplicates.close()


def _close_day(tables: CallDatabase, breakdown: Breakdown, day: int) -> None:
    if hasattr(call_sums, "close_day"):  # until release 1.4
        call_sums.close_day(tables, breakdown, day)
    else:
        call_sums.close_days(tables, breakdown, (day, day))


def _close_days(directory: Path, genesis: Genesis) -> float:
    """Sum and hash all days but the last, and add late calls to one of them; return the CPU time for a day."""
    days, began_s = (FIRST_DAY, FIRST_DAY + DAYS - 1), time.process_time()
    with _open(directory, genesis) as tables:
        for day in range(*days):
            _close_day(tables, Breakdown(PARTNERS[0], 0, (), (), days[1] + 1), day)
        for day in find_days_to_hash(tables, PARTNERS[0], 0):
            hash_day(tables, PARTNERS[0], 0, day, days, directory)
        day_s = (time.process_time() - began_s) / (DAYS - 1)
        with tables.transaction():
            tables.db.execute(f"""INSERT INTO book.settled
                SELECT * REPLACE ('d' || record_ours[2:] AS record_ours, 'd' || record_theirs[2:] AS record_theirs)
                FROM book.settled WHERE start_ms // {DAY_MS} = {REOPENED_DAY} LIMIT {LATE_CALLS}""")
            tables.reopen_days({(PARTNERS[0], REOPENED_DAY)})
    return day_s


def _serve_statement(directory: Path, genesis: Genesis) -> Cost:
    """Be the service while a command makes the statement; return what both need together."""
    with _open(directory, genesis) as tables, serve_socket(directory, tables):
        began_s = time.process_time()
        command = _in_new_process(_make_statement, directory, genesis)
        return Cost(command.took_s, command.cpu_s + time.process_time() - began_s, command.rss_mb + _peak_mb())


def _make_statement(directory: Path, genesis: Genesis) -> Cost:
    """Compute the lines and the trees of the month's statement, as ``ledgerctl statement send`` does."""
    days, began_s, began_cpu_s = (FIRST_DAY, FIRST_DAY + DAYS - 1), time.perf_counter(), time.process_time()
    with open_database(directory) as reader, reader.snapshot() as tables:
        breakdown = Breakdown(PARTNERS[0], 0, (), (), days[1] + 1)
        books = Books(0, make_call_groups(read_call_sums(tables, breakdown), breakdown))
        entries = draft_statement(books, days, Basis(0)).entries
        period = new_period(chain_id_of(genesis), OURS, PARTNERS[0], agreement=1, days=days, currency="EUR")
        statement = sum_calls(tables, PARTNERS[0], period, directory).statement
    totals = [(charge.total.calls, charge.total.amount) for charge in statement.charges]
    calls = sum(count for count, _ in totals)
    if totals != [(entry.calls, entry.amount) for entry in entries] or calls != MONTH_CALLS + LATE_CALLS:
        raise RuntimeError(f"the statement has {totals}, and its lines are {entries}")
    return Cost(time.perf_counter() - began_s, time.process_time() - began_cpu_s, _peak_mb())


def _follow(directory: Path, genesis: Genesis) -> Following:
    traffic = Traffic(genesis)

    def look_up(_terms: PartnerTerms, records: Sequence[RecordToMatch]) -> list[HashedCalledNumber]:
        return [traffic.numbers.pop(record.record_key) for record in records]

    with _open(directory, genesis) as tables:
        matcher, reader = LiveMatcher(tables, look_up), RecordsToMatchReader(OURS, traffic.links, genesis)
        matcher.set_terms([PartnerTerms(name, 1, "EUR", ours=PRICES, theirs=PRICES) for name in PARTNERS])

        def add(blocks: int, calls: int) -> tuple[int, float]:
            count, cpu_s = 0, 0.0
            for number in range(1, blocks + 1):
                block = traffic.make_block(calls, is_last=number == blocks)
                began_s = time.process_time()
                records = reader.read(block).records
                matcher.add_records(records, DAYS * 86_400 + block.height, NOW_MS + DAY_MS // 2 + 1_000 * block.height)
                count, cpu_s = count + len(records), cpu_s + time.process_time() - began_s
            return count, cpu_s

        records, cpu_s = add(BLOCKS, BLOCK_CALLS)
        _, small_s = add(SMALL_BLOCKS, SMALL_BLOCK_CALLS)
        query = f"SELECT outcome, count(*) FROM book.call_row WHERE arrived_ms > {NOW_MS} GROUP BY outcome"
        if (outcomes := dict(tables.fetch_rows(query))) != traffic.outcomes:
            raise RuntimeError(f"found {outcomes}, expected {dict(traffic.outcomes)}")
    return Following(records / cpu_s, 1e3 * small_s / SMALL_BLOCKS, _peak_mb())


def _peak_mb() -> float:
    return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss / 1024


def _in_new_process[T](function: Callable[[Path, Genesis], T], directory: Path, genesis: Genesis) -> T:
    """Call a function in a process that collects garbage as ``ledger-settle`` does."""
    with ProcessPoolExecutor(1, get_context("spawn"), gc.set_threshold, (GC_OBJECTS,)) as executor:
        return executor.submit(function, directory, genesis).result()


def run() -> list[Figure]:
    """Make the statement of a month; follow 20 partners behind that month, and with an empty database."""
    with tempfile.TemporaryDirectory(prefix="ledgerd-bench-") as name:
        directory, empty = Path(name), Path(name) / "cluster"
        genesis = make_cluster(empty, [OURS], genesis_time_ms=1, name="bench").genesis
        _in_new_process(_write_history, directory, genesis)
        day_s = _in_new_process(_close_days, directory, genesis)
        statement_s, statement_cpu_s, statement_mb = _in_new_process(_serve_statement, directory, genesis)
        aged, young = (_in_new_process(_follow, each, genesis) for each in (directory, empty))
        calls = BLOCKS * BLOCK_CALLS + SMALL_BLOCKS * SMALL_BLOCK_CALLS
        call_bytes = sum((empty / (FILE_NAME + suffix)).stat().st_size for suffix in ("", KEYS_SUFFIX)) / calls
    following = f"{young.records_per_s:,.0f} without history; {aged.rss_mb:.0f} MB, {call_bytes:.0f} bytes a call"
    small = f"{young.small_step_ms:.0f} ms without history"
    month = f"{MONTH_CALLS:,} calls, {statement_cpu_s:.0f} s of CPU time; {day_s:.1f} s to close a day"
    return [
        Figure(
            "settle_20_partners_records_per_s",
            "following 20 partners",
            aged.records_per_s,
            "/s",
            20_000,
            note=following,
        ),
        Figure("settle_small_step_ms", "a step of 240 records", aged.small_step_ms, "ms", note=small),
        Figure("statement_month_s", "a month's statement", statement_s, "s", 20, at_most=True, note=month),
        Figure(
            "statement_month_rss_mb", "peak memory of service and command", statement_mb, "MB", RSS_MB_MAX, at_most=True
        ),
    ]
