"""The two ways in which chains take the router's calls."""

from collections.abc import Awaitable, Callable, Iterator, Sequence
from typing import Final, NamedTuple

import msgspec

from ledgerd.agent.building.routed_sides import BatchReceipt, RoutedSide
from ledgerd.agent.spool.frames import HEADER_BYTES, PREPARED, attach_slip
from ledgerd.agent.spool.spool import GROUP_BYTES_MAX
from ledgerd.carrier.mediation.routed_calls.held_calls import Documents, RoutedCall
from ledgerd.carrier.mediation.routed_calls.table import Delivery
from ledgerd.cdr.platforms.parsed_calls import encode_call

AddDocuments = Callable[[Sequence[tuple[int, bytes]], Sequence[bytes]], Awaitable[None]]
"""Adds ``(kind, document)`` pairs to a chain's spool, with the parsed form of each or b"". Raises StoreError."""
_encode: Final = msgspec.msgpack.Encoder().encode


class Committer(NamedTuple):
    """The carrier's chain, which has the records and legs of a batch in one commit, and needs no spool."""

    commit: Callable[[Sequence[RoutedSide], int], Awaitable[BatchReceipt]]
    """Also gets ``ManifestLog.last_batch``. Raises StoreError."""
    last_late_batch: Callable[[], int]
    """Returns the number of the last batch that the chain has committed by itself, such as of retried dead letters."""


ChainInlet = Committer | AddDocuments


def groups_to_spool(deliveries: Sequence[tuple[RoutedCall, Delivery]]) -> Iterator[tuple[Documents, list[bytes]]]:
    """Yield the arguments of ``AddDocuments``, in groups that a spool writes at once.

    A call is split only if it exceeds a group.
    """
    group: Documents = []
    readings = list[bytes]()
    size = 0
    for call, delivery in deliveries:
        side = call.side_for(delivery)
        documents = [attach_slip(frame.kind, frame.document, frame.slip) for frame in side.frames(0)]
        needed = sum([HEADER_BYTES + len(document) for _, document in documents])
        reading = _reading_of(call, side)
        for document in documents:
            own = HEADER_BYTES + len(document[1])
            if group and size + max(own, needed) > GROUP_BYTES_MAX:
                yield group, readings
                group = []
                readings = []
                size = 0
            group.append(document)
            readings.append(reading)
            size = size + own
            needed = 0
    if group:
        yield group, readings


def _reading_of(call: RoutedCall, side: RoutedSide) -> bytes:
    """Return what saves a chain's agent the most work. It joins the documents of a call itself."""
    if side.prepared is not None:
        return PREPARED + _encode(side.prepared)
    return b"" if call.parts or call.number else encode_call(side.call, side.documents[0][1])
