"""The Merkle trees over one partner's records, which reveal nothing about the rest of the issuer's chain.

Source: docs/spec/statement-file.md, "Records".
"""

from collections.abc import Iterable, Sequence
from functools import reduce
from hashlib import sha256
from typing import Annotated, Final, NamedTuple

import msgspec

from ledger import merkle
from ledger.codec import Bytes32

ID_DIGITS: Final = 32
_Milliseconds = Annotated[int, msgspec.Meta(ge=0, lt=2**53)]


class StatedRecord(NamedTuple):
    """What a statement discloses of a record."""

    id: Annotated[str, msgspec.Meta(pattern=r"^[0-9a-f]{32}\Z")]
    start_ms: _Milliseconds
    answer_ms: _Milliseconds
    """0 if the call was not recorded as answered."""
    talk_ms: _Milliseconds

    def leaf(self) -> bytes:
        """Return its hash in the trees."""
        return merkle.leaf_hash(f"{self.id},{self.start_ms},{self.answer_ms},{self.talk_ms}".encode())


class StampedRoute(NamedTuple):
    """What a call was rated as when it was time-stamped."""

    destination: str
    product: str

    def leaf(self, record: str) -> bytes:
        """Return its hash in the tree of routes. record: the call's ID."""
        return merkle.leaf_hash(f"{record},{len(self.product.encode())},{self.product},{self.destination}".encode())


class StampedGroup(msgspec.Struct, frozen=True, omit_defaults=True):
    """Leads from a group of records to the hash that was time-stamped on a day."""

    day: int
    others: list[Bytes32]
    """The leaves of the group's records that are not on this statement. They are the same partner's."""
    path: list[Bytes32]
    routes: list[StampedRoute] = []
    """Of each record. With ``other_routes``, they lead to the first hash of the path. Earlier stamps have none."""
    other_routes: list[Bytes32] = []


class RecordGroup(msgspec.Struct, frozen=True, omit_defaults=True):
    """A line of the proof."""

    records: Annotated[list[StatedRecord], msgspec.Meta(min_length=1)]
    stamped: StampedGroup | None = None


def record_id(place: str) -> str:
    """Return the name of a record on statements. ``TXID/INDEX`` would show how many other calls were recorded."""
    return sha256(place.encode()).hexdigest()[:ID_DIGITS]


def root_of_set(leaves: Iterable[bytes]) -> bytes:
    """Return the root over some leaves, whatever their order."""
    return merkle.root(sorted(leaves))


def follow_path(node: bytes, path: Sequence[bytes]) -> bytes:
    """Return the root to which a path leads. Each pair is sorted, so a path does not show a position."""
    return reduce(lambda left, right: merkle.node_hash(*sorted((left, right))), path, node)
