"""Builds the tree by which one time stamp covers the new records of all accounts, and reads each account's part.

Source: docs/spec/statement-file.md, "Time stamps".
"""

from __future__ import annotations

import secrets
from collections.abc import Iterator, Sequence
from typing import Final

import msgspec

from ledger.merkle import HASH_BYTES
from ledgerd.audit.statements.record_tree import (
    RecordGroup,
    StampedGroup,
    StatedRecord,
    follow_path,
    record_id,
    root_of_set,
)
from ledgerd.billing.journal.own_journal import OwnJournal
from ledgerd.billing.legs.call_database import DatabaseReader
from ledgerd.billing.sums.account_calls import IS_ANSWERED

ACCOUNT_LEVELS: Final = 16
"""The length of the path from an account to the stamped hash. It is fixed, to hide the number of accounts."""
_PREFIX: Final = "timestamp-records-"


class AccountStamp(msgspec.Struct, frozen=True):
    """An account's part of one day's time stamp."""

    until_ms: int
    """The time of the last block that it covers."""
    groups: list[bytes]
    """The leaves of each group, joined."""
    path: list[bytes]
    """From the root over the groups to the stamped hash."""
    response: bytes


def read_new_groups(tables: DatabaseReader, partner: str, after_ms: int) -> Iterator[bytes]:
    """Yield the leaves of the answered calls that were recorded after a time, in groups."""
    query = f"""SELECT place, start_ms, coalesce(answer_ms, 0), talk_ms FROM book.seen
        SEMI JOIN (SELECT record_ours AS place, start_ms FROM book.call_row
            WHERE partner = $partner AND arrived_ms > {after_ms} AND {IS_ANSWERED}) USING (place, start_ms)
        WHERE partner = $partner ORDER BY start_ms, place"""
    for rows in tables.fetch_batches(query, {"partner": partner}):
        yield b"".join(StatedRecord(record_id(place), *times).leaf() for place, *times in rows)


def group_root(group: bytes) -> bytes:
    """Return the root over the leaves of a group."""
    return root_of_set(_split(group))


def _split(group: bytes) -> list[bytes]:
    return [group[offset : offset + HASH_BYTES] for offset in range(0, len(group), HASH_BYTES)]


def build_tree(nodes: Sequence[bytes]) -> tuple[bytes, list[list[bytes]]]:
    """Return the root over at least one node, and the path of each."""
    if len(nodes) == 1:
        return nodes[0], [[]]
    half = len(nodes) // 2
    (left, left_paths), (right, right_paths) = build_tree(nodes[:half]), build_tree(nodes[half:])
    paths = [*([*path, right] for path in left_paths), *([*path, left] for path in right_paths)]
    return follow_path(left, [right]), paths


def join_accounts(roots: Sequence[bytes]) -> tuple[bytes, list[list[bytes]]]:
    """Return the hash to stamp, and the path of each account. Random hashes fill the paths to the same length."""
    _, unfilled = build_tree(roots)
    fillers = [[secrets.token_bytes(HASH_BYTES) for _ in range(ACCOUNT_LEVELS - len(path))] for path in unfilled]
    root, paths = build_tree([follow_path(root, filler) for root, filler in zip(roots, fillers, strict=True)])
    return root, [[*filler, *path] for filler, path in zip(fillers, paths, strict=True)]


def stamped_days(journal: OwnJournal) -> list[int]:
    """Return the days on which records of an account were stamped, the earliest first."""
    return sorted(int(path.name.removeprefix(_PREFIX)) for path in journal.path.glob(_PREFIX + "?????"))


def read_stamp(journal: OwnJournal, day: int) -> AccountStamp:
    """Return the time stamp of one of ``stamped_days``. Raises StoreError."""
    return msgspec.msgpack.decode(journal.read_file(f"{_PREFIX}{day}"), type=AccountStamp)


def store_stamp(journal: OwnJournal, day: int, stamp: AccountStamp) -> None:
    """Store an account's part of a time stamp. Raises LedgerError."""
    journal.write_file(f"{_PREFIX}{day}", msgspec.msgpack.encode(stamp))


def take_stamped(stamp: AccountStamp, day: int, records: dict[bytes, StatedRecord]) -> Iterator[RecordGroup]:
    """Yield the records that a time stamp covers, and remove them from ``records``, which has them by leaf."""
    _, paths = build_tree([group_root(group) for group in stamp.groups])
    for group, path in zip(stamp.groups, paths, strict=True):
        leaves = _split(group)
        others = [leaf for leaf in leaves if leaf not in records]
        if taken := [records.pop(leaf) for leaf in leaves if leaf in records]:
            yield RecordGroup(taken, StampedGroup(day, others, [*path, *stamp.path]))
