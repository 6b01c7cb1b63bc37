"""A chain followed by ``ledger-settle run``: two carriers' records of the same calls, as they become final.

The records are those of the other parts, each call recorded by both sides. Blocks are made beforehand, and where our
calls went comes from a table, as an agent on another machine would tell it. What is measured is all between a block's
bytes and the commit of the tables on disk.
"""

import gc
import tempfile
import time
from collections.abc import Sequence
from hashlib import sha256
from pathlib import Path
from typing import Final

import msgspec

from benchmarks.report import Figure
from benchmarks.rigs.traffic import prepare_records, read_batches
from benchmarks.scale import scaled
from ledger.block import EMPTY_TOTALS, BodyItem, Header, SealedHeader
from ledger.cdr import CallRecord, Leg, LinkedRecord, read_records
from ledger.codec import ZERO32, encode
from ledger.crypto import PrivateKey
from ledger.genesis import Genesis, chain_id_of
from ledger.partner_references import ReferencedCall, ReferenceSecret, compute_reference_tokens, make_references
from ledger.record_summary import record_keys
from ledger.transaction import make_transaction
from ledger.util.time_units import DAY_MS, MINUTE_MS
from ledgerd.audit.chain.raw_blocks import RawBlock
from ledgerd.carrier.billing.formats.price_lists import PriceRow
from ledgerd.carrier.billing.legs.call_database import FILE_NAME, CallDatabase
from ledgerd.carrier.billing.legs.partner_records import RecordsToMatchReader, RecordToMatch, short_token
from ledgerd.carrier.billing.terms.partner_terms import PartnerTerms
from ledgerd.carrier.settlement.calls.live_matching import HashedCalledNumber, LiveMatcher
from ledgerd.commands import GC_OBJECTS
from ledgerd.records.partners.day_keys import key_of_day
from ledgerd.setup.cluster import make_cluster

CALLS: Final = scaled(100_000, 2_000)
"""Each is recorded by both carriers."""
BATCHES_PER_BLOCK: Final = 10
"""Of each carrier: 20,000 records in a block."""
ODD: Final = scaled(1_000, 20)
"""In one call of so many the partner has more talk."""
LINKS: Final = scaled(50_000, 1_000)
FOLLOW_TARGET: Final = 20_000
LINK_BYTES_TARGET: Final = 45
LINK_US_TARGET: Final = 5
OURS, THEIRS = "carrier-1", "carrier-2"
KEY: Final = PrivateKey.from_seed(b"bench")
PRICES: Final = [PriceRow(str(prefix), 0, None, 420_000, 0, 1, 1, "somewhere") for prefix in range(3_000, 5_000)]


class Traffic:
    """Blocks of two carriers, and where the calls of the first one went.

    Attributes:
        dialled: by record key.
    """

    def __init__(self, genesis: Genesis) -> None:
        self._genesis = genesis
        self.links: list[ReferenceSecret] = []
        self.dialled_numbers: dict[bytes, HashedCalledNumber] = {}
        self.blocks: list[RawBlock] = []
        self.records = 0
        waiting: list[bytes] = []
        for batch in read_batches(prepare_records(CALLS, per_s=580), CALLS):
            records = read_records(batch)
            if not self.links:
                day = records[0].setup_ms // DAY_MS - 1
                self.links.append(ReferenceSecret(THEIRS, 1, day, None, sha256(b"bench").digest()))
            waiting += self._both(records)
            if len(waiting) >= 2 * BATCHES_PER_BLOCK:
                self._seal(waiting)
                waiting = []
        if waiting:
            self._seal(waiting)

    def _both(self, records: Sequence[CallRecord]) -> list[bytes]:
        """Return the transactions of both sides for the same calls."""
        first = self.records
        self.records += 2 * len(records)
        calls = [
            ReferencedCall(record.setup_ms, f"{first + place}@sbc.example", f"+{3_000 + place % 2_000}{place:07}")
            for place, record in enumerate(records)
        ]
        theirs = [
            msgspec.structs.replace(
                record,
                leg=Leg.TERMINATING,
                call_commitment=sha256(record.call_commitment).digest()[:16],
                end_ms=record.end_ms + (30_000 if place % ODD == 0 and record.answer_ms else 0),
            )
            for place, record in enumerate(records)
        ]
        self._note(record_keys(OURS, records), calls)
        return [self._transaction(OURS, records, calls), self._transaction(THEIRS, theirs, calls)]

    def _note(self, keys: Sequence[bytes], calls: Sequence[ReferencedCall]) -> None:
        link = self.links[0]
        for key, call in zip(keys, calls, strict=True):
            first = call.setup_ms // MINUTE_MS - 5
            minutes = [ReferencedCall((first + after) * MINUTE_MS, "", call.called) for after in range(11)]
            tokens = compute_reference_tokens(key_of_day(link, call.setup_ms // DAY_MS), minutes)
            kept = [short_token(token.number) or 0 for token in tokens]
            number = int(call.called)
            self.dialled_numbers[key] = HashedCalledNumber(call.called[1:5], number, first, kept, is_from_partner=False)

    def _transaction(self, member_id: str, records: Sequence[CallRecord], calls: Sequence[ReferencedCall]) -> bytes:
        rows = [(record, call, self.links[0]) for record, call in zip(records, calls, strict=True)]
        return make_linked_transaction(chain_id_of(self._genesis), member_id, rows)

    def _seal(self, transactions: list[bytes]) -> None:
        self.blocks.append(make_block(len(self.blocks) + 1, transactions))


def make_linked_transaction(
    chain_id: bytes, member_id: str, rows: Sequence[tuple[CallRecord, ReferencedCall, ReferenceSecret]]
) -> bytes:
    """Return a transaction of records, each with a reference to its call for the partner that has the secret."""
    keys, by_key = record_keys(member_id, [record for record, _, _ in rows]), dict[bytes, list[int]]()
    for index, (record, _, secret) in enumerate(rows):
        by_key.setdefault(key_of_day(secret, record.setup_ms // DAY_MS), []).append(index)
    links: dict[int, bytes] = {}
    for key, indexes in by_key.items():
        names = [(keys[index], rows[index][0].setup_ms) for index in indexes]
        tokens = compute_reference_tokens(key, [rows[index][1] for index in indexes])
        links |= zip(indexes, make_references(key, names, tokens), strict=True)
    items = [encode(linked(record, links[index])) for index, (record, _, _) in enumerate(rows)]
    return encode(make_transaction(items, key=KEY, member_id=member_id, chain_id=chain_id, created_ms=1, expires_ms=2))


def make_block(height: int, transactions: list[bytes]) -> RawBlock:
    """Return a block with only what the settlement service reads."""
    zero = (ZERO32, bytes(20), ZERO32)
    header = Header(2, ZERO32, height, height, *zero, len(transactions), ZERO32, EMPTY_TOTALS, ZERO32, ZERO32, ZERO32)
    body = [BodyItem(sha256(raw).digest(), b"") for raw in transactions]
    return RawBlock(height, None, encode(SealedHeader(header, bytes(64), None)), encode(body), list(transactions))


def linked(record: CallRecord, link: bytes) -> LinkedRecord:
    """Return a record with a link."""
    return LinkedRecord(2, *msgspec.structs.astuple(record)[1:], link)  # type: ignore[misc]


def run() -> list[Figure]:
    """Follow the blocks, and make links alone."""
    with tempfile.TemporaryDirectory(prefix="ledgerd-bench-") as directory:
        genesis = make_cluster(Path(directory) / "cluster", [OURS, THEIRS], genesis_time_ms=1, name="bench").genesis
        traffic = Traffic(genesis)
        took_s = follow(traffic, genesis, Path(directory))
    return [
        Figure(
            "settle_follow_records_per_s",
            "following a chain, matched and rated as records become final",
            traffic.records / took_s,
            "/s",
            target=FOLLOW_TARGET,
        ),
        *measure_links(),
    ]


def follow(traffic: Traffic, genesis: Genesis, directory: Path) -> float:
    """Return how long it takes from the first block to the last commit. Raises RuntimeError for a wrong result."""
    tables = CallDatabase(directory / FILE_NAME, chain_id_of(genesis), OURS, 300_000)

    def ask(_terms: PartnerTerms, records: Sequence[RecordToMatch]) -> list[HashedCalledNumber]:
        return [traffic.dialled_numbers[record.record_key] for record in records]

    matching = LiveMatcher(tables, ask)
    matching.set_terms([PartnerTerms(THEIRS, 1, "EUR", ours=PRICES, theirs=PRICES)])
    reader = RecordsToMatchReader(OURS, traffic.links, genesis)
    # As in ledger-settle itself.
    gc.set_threshold(GC_OBJECTS)
    began_s = time.perf_counter()
    for block in traffic.blocks:
        found = reader.read(block)
        matching.add_records(found.records, found.height, found.time_ms)
    took_s = time.perf_counter() - began_s
    counts = dict(tables.fetch_rows("SELECT outcome, count(*) FROM book.call GROUP BY outcome"))
    tables.close()
    if set(counts) != {"matched", "differs"} or sum(counts.values()) != CALLS or counts["differs"] > CALLS // ODD:
        raise RuntimeError(f"found {counts} of {CALLS:,} calls")
    return took_s


def measure_links() -> list[Figure]:
    """Return what links add to records: bytes, and time for each."""
    records = [record for batch in read_batches(prepare_records(1_000), 1_000) for record in read_records(batch)]
    longer = sum(len(encode(linked(record, bytes(40)))) - len(encode(record)) for record in records) / len(records)
    calls = [ReferencedCall(0, f"{place}@sbc.example", f"+4420{place:08}") for place in range(LINKS)]
    names = [(place.to_bytes(16), 0) for place in range(LINKS)]
    began_s = time.process_time()
    for at in range(0, LINKS, 1_000):
        make_references(bytes(32), names[at : at + 1_000], compute_reference_tokens(bytes(32), calls[at : at + 1_000]))
    took_us = (time.process_time() - began_s) * 1e6 / LINKS
    return [
        Figure("link_bytes", "a link in a record", longer, "bytes", target=LINK_BYTES_TARGET, at_most=True),
        Figure("link_us", "making it", took_us, "us", target=LINK_US_TARGET, at_most=True),
    ]
