"""Fetches lost transactions and block bodies from peers, one peer after the other.

Everything received is verified against its id and signature. A peer that does not answer is skipped for a while.

Source: docs/operate/runbook.md, "The store is damaged".
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping
from typing import Final

from ledger import merkle
from ledger.block import BodyItem, body_root
from ledger.codec import decode
from ledger.crypto import is_valid_signature
from ledger.errors import EncodingError
from ledger.state_entries import KeyEntry
from ledger.transaction import Transaction, tx_id_of
from ledgerd.base.runtime.tasks import wait_for_event
from p2p.limits import BODIES_MAX, GET_TRANSACTIONS_MAX
from p2p.messages import Bodies, GetBodies, GetTransactions, Message, NotFound, Transactions
from p2p.peer_scores import PeerId

REQUEST_TIMEOUT_S: Final = 10.0
"""Timeout of each request."""
SILENT_S: Final = 60.0
"""A peer that did not answer is skipped for this long."""


class PeerFetcher:
    """Sends one request at a time to the peers of a node."""

    def __init__(
        self,
        *,
        key_of: Callable[[bytes], KeyEntry | None],
        peers: Callable[[], Iterable[PeerId]],
        send: Callable[[PeerId, Message], object],
        answer_s: float = REQUEST_TIMEOUT_S,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        """key_of: returns a key of the chain by its id. peers: returns the connected peers."""
        self._key_of = key_of
        self._peers = peers
        self._send = send
        self._answer_s = answer_s
        self._clock = clock
        self._lock = asyncio.Lock()
        self._skip_until: dict[PeerId, float] = {}
        self._asked: Collection[bytes] = ()
        """Ids of the requested transactions or blocks."""
        self._tx_roots: Mapping[bytes, bytes] = {}
        """By block id, if bodies are requested."""
        self._found: dict[bytes, bytes] = {}
        self._bodies: dict[bytes, list[BodyItem]] = {}
        self._answered = asyncio.Event()

    async def fetch_and_save_transactions(
        self, tx_ids: Collection[bytes], save: Callable[[dict[bytes, bytes]], Awaitable[None]]
    ) -> list[bytes]:
        """Fetch transactions and pass them to ``save``; return the ids of the transactions that no peer has.

        save: called with the transactions of each answer, by id.
        """
        wanted = list(tx_ids)
        missing = list[bytes]()
        for start in range(0, len(wanted), GET_TRANSACTIONS_MAX):
            missing += await self._fetch_group(set(wanted[start : start + GET_TRANSACTIONS_MAX]), save)
        return missing

    async def _fetch_group(
        self, missing: set[bytes], save: Callable[[dict[bytes, bytes]], Awaitable[None]]
    ) -> set[bytes]:
        for peer_id in list(self._peers()):
            while missing:
                async with self._lock:
                    self._asked = missing
                    self._found = {}
                    await self._request(peer_id, GetTransactions(sorted(missing)))
                    found = self._found
                if not found:
                    break
                await save(found)
                missing = missing - found.keys()
        return missing

    async def fetch_bodies(self, tx_roots: Mapping[bytes, bytes]) -> dict[bytes, list[BodyItem]]:
        """Fetch block bodies and return them by block id; a body that no peer has is missing in the result.

        tx_roots: for each block id, the Merkle root of the block's list of transactions, from its header.
        """
        found: dict[bytes, list[BodyItem]] = {}
        for peer_id in list(self._peers()):
            while missing := [block_id for block_id in tx_roots if block_id not in found]:
                async with self._lock:
                    self._asked = missing[:BODIES_MAX]
                    self._tx_roots = tx_roots
                    self._bodies = {}
                    await self._request(peer_id, GetBodies(missing[:BODIES_MAX]))
                    self._tx_roots = {}
                    some = self._bodies
                if not some:
                    break
                found |= some
        return found

    async def _request(self, peer_id: PeerId, request: Message) -> None:
        """Send a request to a peer and wait for the answer, unless the peer is skipped."""
        self._answered.clear()
        if self._clock() >= self._skip_until.get(peer_id, 0.0):
            self._send(peer_id, request)
            await wait_for_event(self._answered, self._answer_s)
            if not self._answered.is_set():
                self._skip_until[peer_id] = self._clock() + SILENT_S
        self._asked = ()

    # -- answers ---------------------------------------------------------------------------------------------------

    def receive(self, message: Message) -> bool:
        """Process a peer's message; return whether it contains only requested data."""
        if not self._asked:
            return False
        if isinstance(message, NotFound):
            # Existing ones follow in another message: stop waiting only if all are missing.
            if set(self._asked) <= set(message.ids):
                self._answered.set()
            return False
        if isinstance(message, Bodies) and self._tx_roots:
            return self._receive_bodies(message)
        if not isinstance(message, Transactions) or self._tx_roots:
            return False
        found = {tx_id: raw for raw in message.raws if (tx_id := self.id_if_requested_and_valid(raw, self._asked))}
        self._found |= found
        if found:
            self._answered.set()
        return len(found) == len(message.raws)

    def _receive_bodies(self, message: Bodies) -> bool:
        ours = [body for body in message.bodies if body.block_id in self._asked]
        if not ours:
            return False
        # [REJECT] It is the body that the header commits to
        self._bodies |= {
            body.block_id: body.items for body in ours if body_root(body.items) == self._tx_roots[body.block_id]
        }
        self._answered.set()
        return len(ours) == len(message.bodies)

    def id_if_requested_and_valid(self, raw: bytes, requested_ids: Collection[bytes]) -> bytes:
        """Return the id of an encoded transaction if it was requested and is valid, else empty."""
        try:
            transaction = decode(raw, Transaction)
        except EncodingError:
            return b""
        envelope = transaction.envelope
        items = transaction.items
        tx_id = tx_id_of(envelope)
        if tx_id not in requested_ids:
            # Another transaction, which the driver processes.
            return b""
        key = self._key_of(envelope.key_id)
        # [REJECT] The items match the signed envelope, and the key is known
        if envelope.item_count != len(items) or envelope.items_root != merkle.root_of(items) or key is None:
            return b""
        return tx_id if is_valid_signature(key.public_key, tx_id, transaction.signature) else b""
