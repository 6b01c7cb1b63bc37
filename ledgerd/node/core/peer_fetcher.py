"""Fetches the headers, bodies and transactions of old blocks from peers, for repairs and for the backfill.

One request is open at a time, and the peers take turns, so that none of them can hold up the work by answering slowly.
Answers are verified in a thread. A peer that does not answer, or sends false data, is skipped for a while.

Sync and gossip use the same messages, and answers carry no request id. So ``receive`` gets every message first, and
takes the answers by their contents. It also takes late ones: sync would mistake old headers for the answer to its own
request, and gossip would judge old transactions by today's rules. Either could penalise an honest peer.

Source: docs/spec/protocol.md, "Backfill".
"""

import asyncio
import time
from collections import deque
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping
from dataclasses import dataclass, field
from functools import partial
from itertools import islice
from typing import Final, NamedTuple

from ledger.block import BodyItem, Header, SealedHeader
from ledger.errors import EncodingError, LedgerError, PeerError
from ledger.state.validation import KeyOf
from ledgerd.base.runtime.tasks import wait_for_event
from ledgerd.base.runtime.threads import RunInThread, run_in_thread
from ledgerd.node.core.final_data_checks import are_authentic_headers, is_authentic_body, is_authentic_transaction
from p2p import limits
from p2p.inventory_entries import raw_transaction_id, raw_transaction_ids
from p2p.links import Deadline, LinkOf, ideal_link
from p2p.messages import (
    Bodies,
    GetBodies,
    GetHeaders,
    GetTransactions,
    Headers,
    Message,
    NotFound,
    Transactions,
)
from p2p.peer_scores import PeerId

REQUEST_TIMEOUT_S: Final = 10.0
"""A request is given up if nothing of its answer arrives for this long."""
SILENT_S: Final = 60.0
"""A peer that did not answer, or sent false data, is skipped for this long."""


class FetchPeer(NamedTuple):
    """A connected peer, and the heights of the final blocks that it claims to have."""

    peer_id: PeerId
    heights: range


@dataclass(slots=True)
class _OpenRequest:
    """A request, and the ids of the blocks or transactions that it asks for."""

    peer_id: PeerId
    message: GetHeaders | GetBodies | GetTransactions
    ids: Collection[bytes]
    answer: Headers | Bodies | Transactions | None = None
    is_over: asyncio.Event = field(default_factory=asyncio.Event)

    def end_with(self, answer: Headers | Bodies | Transactions | None) -> None:
        if not self.is_over.is_set():
            self.answer = answer
            self.is_over.set()


class PeerFetcher:
    """Sends one request at a time to the peers of a node.

    Args:
        key_of: Returns a key of the chain by its id.
        peers: Returns the connected peers.
        reject: Penalises a peer for false data.
        link_of: Returns the state of the connection to a peer.
    """

    def __init__(
        self,
        *,
        key_of: KeyOf,
        peers: Callable[[], Iterable[FetchPeer]],
        send: Callable[[PeerId, Message], object],
        reject: Callable[[PeerId, LedgerError], None],
        link_of: LinkOf = ideal_link,
        answer_s: float = REQUEST_TIMEOUT_S,
        clock: Callable[[], float] = time.monotonic,
        run_in_thread: RunInThread = run_in_thread,
    ) -> None:
        self.key_of = key_of
        self._peers = peers
        self._send = send
        self._reject = reject
        self._link_of = link_of
        self._answer_s = answer_s
        self._clock = clock
        self._run_in_thread = run_in_thread
        self._lock = asyncio.Lock()
        self._request: _OpenRequest | None = None
        self._requests_sent = 0
        self._skip_until: dict[PeerId, float] = {}
        self._overdue_ids: dict[PeerId, Collection[bytes]] = {}
        """The transactions of each peer's last unanswered request."""
        self._highest_header = 0
        """The highest header that was ever requested. Sync only requests higher ones, above the final block."""

    async def fetch_headers(self, heights: range, last_id: bytes) -> list[SealedHeader]:
        """Return the header of the final block ``last_id`` and some before it, ascending; none if no peer has it.

        heights: those of the wanted headers. ``last_id`` is at the last of them.
        """
        last = heights[-1]
        self._highest_header = max(self._highest_header, last)
        for peer in self._candidates(last):
            first = max(heights.start, peer.heights.start, last + 1 - limits.HEADERS_MAX)
            count = last + 1 - first
            answer = await self._ask(peer.peer_id, GetHeaders(first, count), ())
            # [IGNORE] The answer is complete: a peer stops at a header that is damaged on its disk.
            if not isinstance(answer, Headers) or len(answer.headers) != count:
                continue
            if await self._run_in_thread(partial(are_authentic_headers, answer.headers, last_id, self.key_of)):
                return answer.headers
            self._reject_false_data(peer.peer_id, "headers")
        return []

    async def fetch_bodies(self, headers: Mapping[bytes, Header]) -> dict[bytes, list[BodyItem]]:
        """Return the bodies of final blocks, given by id; one that no peer has is missing in the result."""
        missing = dict(headers)
        bodies: dict[bytes, list[BodyItem]] = {}
        peers = self._candidates(max((header.height for header in headers.values()), default=None))
        while missing and peers:
            peer = peers.popleft()
            block_ids = list(islice(missing, limits.BODIES_MAX))
            answer = await self._ask(peer.peer_id, GetBodies(block_ids), set(block_ids))
            if not isinstance(answer, Bodies):
                continue
            received = {body.block_id: body.items for body in answer.bodies}
            if not await self._run_in_thread(partial(_are_authentic_bodies, received, headers)):
                self._reject_false_data(peer.peer_id, "bodies")
                continue
            bodies |= received
            for block_id in received:
                del missing[block_id]
            peers.append(peer)
        return bodies

    async def fetch_and_save_transactions(
        self,
        tx_ids: Iterable[bytes],
        save: Callable[[dict[bytes, bytes]], Awaitable[None]],
        *,
        height: int | None = None,
    ) -> list[bytes]:
        """Fetch transactions and pass them to ``save``; return the ids of the transactions that no peer has.

        save: called with the transactions of each answer, by id. height: ask only the peers that have this block.
        """
        remaining = iter(tx_ids)
        missing = list[bytes]()
        # In the caller's order: a peer that reads its archive answers as far as one chunk of blocks reaches.
        while group := dict.fromkeys(islice(remaining, limits.TRANSACTIONS_MAX)):
            await self._fetch_group(group, save, height)
            missing += group
        return missing

    async def _fetch_group(
        self, missing: dict[bytes, None], save: Callable[[dict[bytes, bytes]], Awaitable[None]], height: int | None
    ) -> None:
        """Fetch transactions, and remove each from the ordered set ``missing`` once it is saved."""
        peers = self._candidates(height)
        lacking: dict[PeerId, set[bytes]] = {peer.peer_id: set() for peer in peers}
        while missing and peers:
            peer = peers.popleft()
            tx_ids = [tx_id for tx_id in missing if tx_id not in lacking[peer.peer_id]][: limits.TRANSACTIONS_MAX]
            if not tx_ids or self._is_skipped(peer.peer_id):
                continue
            peers.append(peer)
            answer = await self._ask(peer.peer_id, GetTransactions(tx_ids), set(tx_ids))
            if not isinstance(answer, Transactions):
                lacking[peer.peer_id].update(tx_ids)
                continue
            received = dict(zip(raw_transaction_ids(answer.raws), answer.raws, strict=True))
            if not await self._run_in_thread(partial(self._are_authentic_transactions, received)):
                self._reject_false_data(peer.peer_id, "transactions")
                continue
            await save(received)
            for tx_id in received:
                del missing[tx_id]

    def _are_authentic_transactions(self, transactions: Mapping[bytes, bytes]) -> bool:
        return all(is_authentic_transaction(raw, tx_id, self.key_of) for tx_id, raw in transactions.items())

    # -- requests --------------------------------------------------------------------------------------------------

    def _candidates(self, height: int | None) -> deque[FetchPeer]:
        """Return the peers to ask for the block at ``height``, or all if that is None, in the order of their turns."""
        holders = (peer for peer in self._peers() if height is None or height in peer.heights)
        peers = deque(peer for peer in holders if not self._is_skipped(peer.peer_id))
        peers.rotate(-self._requests_sent)
        return peers

    def _is_skipped(self, peer_id: PeerId) -> bool:
        return self._clock() < self._skip_until.get(peer_id, 0.0)

    def _reject_false_data(self, peer_id: PeerId, what: str) -> None:
        self._skip_until[peer_id] = self._clock() + SILENT_S
        self._reject(peer_id, PeerError(f"the {what} do not match the final blocks", where=what))

    async def _ask(
        self, peer_id: PeerId, message: GetHeaders | GetBodies | GetTransactions, ids: Collection[bytes]
    ) -> Headers | Bodies | Transactions | None:
        """Send a request, and return the answer; None if the peer has none of the data, or does not answer."""
        async with self._lock:
            request = self._request = _OpenRequest(peer_id, message, ids)
            self._requests_sent += 1
            try:
                self._send(peer_id, message)
                await self._wait_for_answer(request)
            finally:
                self._request = None
        if not request.is_over.is_set():
            self._skip_until[peer_id] = self._clock() + SILENT_S
            if isinstance(message, GetTransactions):
                self._overdue_ids[peer_id] = ids
        return request.answer

    async def _wait_for_answer(self, request: _OpenRequest) -> None:
        """Wait until a request is answered, or until nothing arrives from its peer any more."""
        received_bytes = self._link_of(request.peer_id).received_bytes
        deadline = Deadline(round(1000 * self._answer_s), now_ms=0, received_bytes=received_bytes)
        waited_ms = 0
        while not request.is_over.is_set():
            await wait_for_event(request.is_over, (deadline.due_ms - waited_ms) / 1000)
            waited_ms = deadline.due_ms
            if deadline.is_missed(now_ms=waited_ms, received_bytes=self._link_of(request.peer_id).received_bytes):
                return

    # -- answers ---------------------------------------------------------------------------------------------------

    def receive(self, message: Message, sender: PeerId) -> bool:
        """Process a peer's message; return whether it answers a request of this fetcher, and is for nobody else."""
        request = self._request if self._request is not None and self._request.peer_id == sender else None
        asked = None if request is None else request.message
        match message:
            case Headers(headers=[first, *_]) if first.header.height <= self._highest_header:
                if request is not None and isinstance(asked, GetHeaders) and asked.from_height == first.header.height:
                    request.end_with(message)
                return True
            case Bodies() if request is not None and all(body.block_id in request.ids for body in message.bodies):
                request.end_with(message)
                return True
            case Transactions() if request is not None and _has_only(message, request.ids):
                request.end_with(message)
                return True
            case Transactions() if _has_only(message, self._overdue_ids.get(sender, ())):
                del self._overdue_ids[sender]
                return True
            case NotFound() if request is not None and request.ids and set(message.ids).issuperset(request.ids):
                # If only some are missing, the others follow in another message.
                request.end_with(None)
        return False


def _has_only(message: Transactions, tx_ids: Collection[bytes]) -> bool:
    """Return whether all transactions of a message are among ``tx_ids``."""
    try:
        # Most messages are gossip, and for those the first id is enough.
        is_candidate = bool(tx_ids) and raw_transaction_id(message.raws[0]) in tx_ids
        return is_candidate and all(tx_id in tx_ids for tx_id in raw_transaction_ids(message.raws))
    except EncodingError:
        return False


def _are_authentic_bodies(bodies: Mapping[bytes, list[BodyItem]], headers: Mapping[bytes, Header]) -> bool:
    return all(is_authentic_body(body, headers[block_id]) for block_id, body in bodies.items())
