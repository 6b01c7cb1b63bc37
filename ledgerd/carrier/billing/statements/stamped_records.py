"""Builds the tree by which one time stamp covers the new records of all accounts, and reads each account's part.

Source: docs/spec/statement-file.md, "Time stamps".
"""

import secrets
from collections.abc import Callable, Iterator, Sequence
from itertools import zip_longest
from typing import Final

import msgspec

from ledger.merkle import HASH_BYTES
from ledgerd.audit.statements.record_tree import (
    RecordGroup,
    StampedGroup,
    StampedRoute,
    StatedRecord,
    follow_path,
    record_id,
    root_of_set,
)
from ledgerd.base.tables.sql import render_sql
from ledgerd.base.tables.workbooks import escape_formula
from ledgerd.carrier.billing.journal.own_journal import OwnJournal
from ledgerd.carrier.billing.legs.call_database import DatabaseReader
from ledgerd.carrier.billing.sums.account_calls import IS_ANSWERED, NAME_SQL

ACCOUNT_LEVELS: Final = 16
"""The length of the path from an account to the stamped hash. It is fixed, to hide the number of accounts."""
_PREFIX: Final = "timestamp-records-"


class GroupRoutes(msgspec.Struct, frozen=True, array_like=True):
    """The destinations and products of a group's calls."""

    leaves: bytes
    distinct: list[StampedRoute]
    indexes: list[int]
    """For each call, which of ``distinct`` it has."""


class AccountStamp(msgspec.Struct, frozen=True):
    """An account's part of one day's time stamp."""

    until_ms: int
    """The time of the last block that it covers."""
    groups: list[bytes]
    """The leaves of each group, joined."""
    path: list[bytes]
    """From the root over the groups to the stamped hash."""
    response: bytes
    routes: list[GroupRoutes] = []
    """For each group; a stored stamp may have none."""


def read_new_groups(tables: DatabaseReader, partner: str, after_ms: int) -> Iterator[tuple[bytes, GroupRoutes]]:
    """Yield the leaves and routes of the answered calls that were recorded after a time, in groups."""
    query = t"""SELECT place, destination, product, start_ms, coalesce(answer_ms, 0), talk_ms FROM book.seen
        JOIN (SELECT DISTINCT record_ours AS place, start_ms, {NAME_SQL:sql} AS destination,
                coalesce(product, '') AS product
            FROM book.call_row WHERE partner = $partner AND arrived_ms > {after_ms} AND {IS_ANSWERED:sql}
        ) USING (place, start_ms)
        WHERE partner = $partner ORDER BY start_ms, place"""
    for rows in tables.fetch_batches(render_sql(query), {"partner": partner}):
        records = [StatedRecord(record_id(place), *times) for place, _, _, *times in rows]
        routes = [StampedRoute(escape_formula(name), escape_formula(product)) for _, name, product, *_ in rows]
        distinct = {route: index for index, route in enumerate(dict.fromkeys(routes))}
        leaves = b"".join(route.leaf(record.id) for route, record in zip(routes, records, strict=True))
        group = b"".join(record.leaf() for record in records)
        yield group, GroupRoutes(leaves, list(distinct), [distinct[route] for route in routes])


def group_root(group: bytes, routes: GroupRoutes | None) -> bytes:
    """Return the root over the leaves of a group and of its routes."""
    return follow_path(root_of_set(_split(group)), [] if routes is None else [root_of_set(_split(routes.leaves))])


def _split(group: bytes) -> list[bytes]:
    return [group[offset : offset + HASH_BYTES] for offset in range(0, len(group), HASH_BYTES)]


def build_tree(nodes: Sequence[bytes]) -> tuple[bytes, list[list[bytes]]]:
    """Return the root over at least one node, and the path of each."""
    if len(nodes) == 1:
        return nodes[0], [[]]
    half = len(nodes) // 2
    left, left_paths = build_tree(nodes[:half])
    right, right_paths = build_tree(nodes[half:])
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


def take_stamped(
    stamp: AccountStamp, day: int, take: Callable[[Sequence[bytes]], dict[bytes, StatedRecord]]
) -> Iterator[RecordGroup]:
    """Yield the records that a time stamp covers. take: returns the records with some leaves, each only once."""
    groups = list(zip_longest(stamp.groups, stamp.routes))
    _, paths = build_tree([group_root(*group) for group in groups])
    for (group, routes), path in zip(groups, paths, strict=True):
        leaves = _split(group)
        records = take(leaves)
        others = {index: leaf for index, leaf in enumerate(leaves) if leaf not in records}
        taken = {index: records.pop(leaf) for index, leaf in enumerate(leaves) if leaf in records}
        stamped = StampedGroup(day, list(others.values()), [*path, *stamp.path])
        if taken and routes is not None:
            route_leaves = _split(routes.leaves)
            stamped = msgspec.structs.replace(
                stamped,
                path=[root_of_set(route_leaves), *stamped.path],
                routes=[routes.distinct[routes.indexes[index]] for index in taken],
                other_routes=[route_leaves[index] for index in others],
            )
        if taken:
            yield RecordGroup(list(taken.values()), stamped)
