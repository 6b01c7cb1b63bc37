"""A chain that is old already: sealed on a clock of its own, with its table of records, and kept for the next run.

Making it takes longer than all that is measured on it. So it stays in a directory for temporary files, for a day, and
each run works on a copy.
"""

from __future__ import annotations

import shutil
import struct
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from hashlib import sha256
from itertools import count, islice
from pathlib import Path
from typing import Final, NamedTuple

import msgspec

from benchmarks.scale import scaled
from benchmarks.traffic import (
    BATCH_RECORDS,
    KEEP_S,
    cache_directory,
    fingerprint,
    prepare_records,
    read_batches,
    sign_batches,
)
from consensus.engine import Engine
from ledger.crypto import PrivateKey
from ledger.genesis import Genesis, chain_id_of, genesis_from_json
from ledger.state.rule_set_cache import RuleSetCache
from ledger.state.state import State
from ledger.state.validation import CheckedTransaction, KeyOf, check_transaction
from ledger.storage.leveldb import LevelStore
from ledger.storage.store import WriteBatch
from ledger.util.time_units import DAY_MS, HOUR_MS
from ledgerd.base.runtime.clock import now_ms
from ledgerd.base.runtime.keyfile import read_secret
from ledgerd.node.api.records.table.record_table import RecordTable
from ledgerd.node.api.records.table.upkeep import Upkeep
from ledgerd.setup.cluster import Cluster, ClusterNode, make_cluster
from ledgerd.setup.founding import DEFAULT_PARAMETERS

RECORDS: Final = scaled(10_000_000, 24_000)
DISTINCT_RECORDS: Final = scaled(1_000_000, 8_000)
"""Each comes several times, as another call on another day."""
ROUNDS: Final = RECORDS // DISTINCT_RECORDS
BLOCK_RECORDS: Final = scaled(4, 1) * BATCH_RECORDS
MEMBERS: Final = ("aged", "late")
"""The second has no seat, and its node nothing yet."""
AGE_MS: Final = HOUR_MS
"""All blocks are older."""
OWN_FILES: Final = ("node.pem", "submit.pem", "govern.pem", "secret")
"""Copied with the chain. With a different member secret, the node would rebuild its records table."""
SOURCES: Final = ("ledger", "consensus", "ledgerd/node/api/records")
"""Folders whose change may make another chain, or table."""
_COMMITMENT_AT: Final = 42
_TIMES_AT: Final = _COMMITMENT_AT + 16
"""Offsets in an encoded record: the commitment of its call, and behind it the times of setup, answer and end."""
_TIME: Final = struct.Struct(">BQ")
"""A time behind MessagePack's marker. An unanswered call has a zero byte instead."""


class Aged(NamedTuple):
    """A network of one node that has the chain, and how much it has."""

    cluster: Cluster
    late: ClusterNode
    """Of the same network: its node has nothing yet."""
    records: int
    store_bytes: int
    """Without the table of records."""


def aged_cluster(directory: Path) -> Aged:
    """Write a network of one node that has such a chain to ``directory``; the first time of a day that takes minutes.

    Raises RuntimeError where a record is void or not final.
    """
    kept = _prepare_chain()
    made = make_cluster(directory, MEMBERS, genesis_time_ms=0)
    node, late = made.nodes
    shutil.copy(kept / "genesis.json", made.genesis_file)
    for place in made.nodes:
        for name in OWN_FILES:
            shutil.copy(kept / place.member_id / name, place.home / name)
    shutil.copytree(kept / node.member_id / "data", node.data)
    genesis = genesis_from_json(made.genesis_file.read_bytes(), where=str(made.genesis_file))
    records, store_bytes = msgspec.json.decode((kept / "made.json").read_bytes(), type=tuple[int, int])
    return Aged(Cluster(made.directory, genesis, (node,)), late, records, store_bytes)


def endless_batches(*, is_new: bool = True) -> Iterator[list[bytes]]:
    """Yield batches of encoded records for ever: those of one day again and again, each time as other calls.

    The chain gets its days in order, the last being yesterday. is_new: further calls of yesterday, none in the chain.
    """
    paths = prepare_records(DISTINCT_RECORDS, per_s=24)  # a million in half a day, repeated: this part is about age
    for number in count(ROUNDS if is_new else 0):
        mark, earlier_ms = number.to_bytes(2), max(0, ROUNDS - 1 - number) * DAY_MS
        for items in read_batches(paths, DISTINCT_RECORDS):
            yield [_as_another_call(item, mark, earlier_ms) for item in items]


def _as_another_call(item: bytes, mark: bytes, earlier_ms: int) -> bytes:
    """Return an encoded record with a call commitment that begins with ``mark``, and with earlier times."""
    record, offset = bytearray(item), _TIMES_AT
    record[_COMMITMENT_AT : _COMMITMENT_AT + len(mark)] = mark
    for _ in ("setup", "answer", "end"):
        if record[offset]:
            marker, time_ms = _TIME.unpack_from(record, offset)
            _TIME.pack_into(record, offset, marker, time_ms - earlier_ms)
        offset += _TIME.size if record[offset] else 1
    return bytes(record)


def sign_as_member(cluster: Cluster, batches: Iterator[list[bytes]], at_ms: int) -> list[bytes]:
    """Return batches as transactions signed by the member of the first node."""
    place = cluster.nodes[0]
    key = PrivateKey.from_pem((place.home / "submit.pem").read_bytes(), where="submit.pem")
    chain_id = chain_id_of(cluster.genesis)
    return [*sign_batches(batches, key=key, member_id=place.member_id, chain_id=chain_id, now_ms=at_ms)]


def _prepare_chain() -> Path:
    """Return the folder of the network that is kept, having made it where there was none of this version."""
    cache = cache_directory("aged")
    for old in cache.iterdir():
        if time.time() - old.stat().st_mtime > KEEP_S:
            shutil.rmtree(old, ignore_errors=True)
    kept = cache / _version()
    if not kept.exists():
        print(f"  making a chain of {RECORDS:,} records (kept for the next run)", file=sys.stderr)
        with tempfile.TemporaryDirectory(prefix="making-", dir=cache) as directory:
            made = Path(directory) / "made"
            _make_chain(made)
            made.rename(kept)
    return kept


def _make_chain(directory: Path) -> None:
    """Write a network whose first node has the chain, its last block an hour old, and all of it in its table."""
    heights = RECORDS // BLOCK_RECORDS
    parameters = DEFAULT_PARAMETERS
    genesis_ms = now_ms() - AGE_MS - (heights + 600) * parameters.slot_ms
    cluster = make_cluster(directory, MEMBERS, genesis_time_ms=genesis_ms, parameters=parameters, observers=MEMBERS[1:])
    node, genesis = cluster.nodes[0], cluster.genesis
    batches = endless_batches(is_new=False)
    bodies = (
        sign_as_member(cluster, islice(batches, BLOCK_RECORDS // BATCH_RECORDS), genesis_ms + h * parameters.slot_ms)
        for h in range(heights)
    )
    key = PrivateKey.from_pem((node.home / "node.pem").read_bytes(), where="node.pem")
    store = LevelStore(node.data)
    try:
        records = _seal(genesis, store, key, bodies)
        store_bytes = sum(path.stat().st_size for path in node.data.rglob("*"))
        table = RecordTable(store, genesis, node.data / "records", secret=read_secret(node.home / "secret"))
        upkeep = Upkeep(table)
        try:
            while table.step() or upkeep.step():
                pass
        finally:
            table.close()
    finally:
        store.close()
    (directory / "made.json").write_bytes(msgspec.json.encode((records, store_bytes)))


def _seal(genesis: Genesis, store: LevelStore, key: PrivateKey, bodies: Iterator[Sequence[bytes]]) -> int:
    """Seal a block for each of ``bodies``, one a slot from genesis on; return how many records are final.

    key: of the only producer. bodies: signed transactions.
    """
    chain_id = chain_id_of(genesis)
    book = RuleSetCache()

    def check(raw: bytes, key_of: KeyOf, under: State | None) -> CheckedTransaction:
        rules = book.common_checks if under is None else book.rules_of(under)
        return check_transaction(raw, chain_id=chain_id, key_of=key_of, rules=rules)

    engine = Engine(genesis, store, key=key, check=check, supported_rules=book)
    slot = records = 0

    def pass_slot() -> None:
        nonlocal slot
        slot += 1
        engine.handle_timer(now_ms=genesis.genesis_time_ms + slot * genesis.parameters.slot_ms)
        store.write(WriteBatch(puts=engine.take_ready().puts))
        engine.written()

    for raws in bodies:
        checked = [(engine.check_transaction(raw), raw) for raw in raws]
        store.write(WriteBatch(bodies=[(tx.tx_id, raw) for tx, raw in checked]))
        for tx, _ in checked:
            engine.add_transaction(tx)
            records += tx.totals.records
        pass_slot()
    for _ in range(8):
        pass_slot()
    if len(engine.pool):
        raise RuntimeError(f"{engine.pool.records:,} of {records:,} records are not final")
    return records


def _version() -> str:
    """Return what tells a chain of this version of the program from those of others."""
    digest = sha256(f"{fingerprint()} {RECORDS} {BLOCK_RECORDS}".encode())
    root = Path(__file__).parents[2]
    for path in [Path(__file__), *sorted(path for folder in SOURCES for path in (root / folder).rglob("*.py"))]:
        digest.update(path.read_bytes())
    return digest.hexdigest()[:16]
