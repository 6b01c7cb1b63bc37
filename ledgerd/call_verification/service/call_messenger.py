"""Exchanges messages about calls with other members' nodes, encrypted and within milliseconds.

The messages do not pass through the main loop of the node (its driver), which may have to wait for the disk.

Source: docs/spec/protocol.md, "Calls".
"""

import asyncio
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from hashlib import sha256
from random import shuffle
from typing import Final

from msgspec.structs import replace

from ledger.errors import EncodingError, FieldError, LedgerError, SignerUnavailable
from ledgerd.base.runtime.clock import now_ms, steady_ms
from ledgerd.base.runtime.ticks import repeat
from ledgerd.call_verification.call_keys import CallKeys, is_after_restart
from ledgerd.call_verification.message_encryption import DropReason, UndecryptableError
from ledgerd.call_verification.messages import (
    CallMessage,
    DirectPort,
    NumberAnswers,
    NumberQuestion,
    NumberQuestions,
    RegistrationMessage,
    decode_call_message,
    encode_call_message,
)
from ledgerd.call_verification.node_liveness import NodeLiveness
from ledgerd.call_verification.question_batches import NO_OBJECTION, STALE_MS, OnAnswer, QuestionBatches
from ledgerd.call_verification.service.node_view import NodeView
from p2p import limits
from p2p.call_key_certificates import CallKeyCertificateStore, certificate_messages
from p2p.call_messages import CallFrame, CallKeyCertificate, Cards, Notice, NoticeDigests, Notices, Reaches, Sealed
from p2p.call_routing import Action, CallRouting
from p2p.messages import Message
from p2p.notices import NoticeStore, notice_digest
from p2p.peer_scores import PeerId
from p2p.rate_limit import RateLimit

TICK_S: Final = 1.0
KEEP_ALIVE_MS: Final = 10_000
"""Each reachable node is sent an empty message this often, so that it knows that it would receive announcements."""
CLOCK_SET_MS: Final = 1_000
"""Wall clock and monotonic clock move apart by so much only if somebody set the clock, or the machine was suspended."""
BEHIND_BLOCKS: Final = 10
"""A node that lacks fewer blocks than this counts as up to date: busy nodes get the missing ones within seconds."""
INTRODUCTION_MS: Final = 1_000
"""The least time between two calls of ``_introduce`` for the same peer."""
NAME_BYTES: Final = 16
PAUSE_S: Final = limits.CALL_PAUSE_MS / 1000
"""How long nothing is read from a peer that sends too much."""

Reply = Callable[[CallMessage], object]
"""Sends a message to one node."""


def _do_nothing(*_args: object) -> None:
    """Do nothing: the default callback."""


class CallMessenger:
    """Exchanges messages about calls and users between this node and all others.

    Attributes:
        on_message: called for each message about a call, with the member that has sent it, and the message.
        on_registration: called for each message about where users are registered, with the member that has sent it, the
            message, and a ``Reply`` to the node.
        on_published: called for each new notice (``publish_notice``), also for this node's own, with the member that
            has published it, and its contents.
        on_questions: called for questions about numbers, with the member that asks, the questions, and a ``Reply``.
        on_node_lost: called if a node is no longer alive.
        on_node_restarted: called with the member of a node that has restarted, and so knows of no calls.
        on_direct: called with a node and the port at which it accepts direct connections.
        dropped: numbers of dropped messages by reason.
    """

    def __init__(self, node: NodeView) -> None:
        self.on_message: Callable[[str, CallMessage], object] = _do_nothing
        self.on_registration: Callable[[str, RegistrationMessage, Reply], object] = _do_nothing
        self.on_published: Callable[[str, bytes], object] = _do_nothing
        self.on_questions: Callable[[str, NumberQuestions, Reply], object] = _do_nothing
        self.on_node_lost: Callable[[], object] = _do_nothing
        self.on_node_restarted: Callable[[str], object] = _do_nothing
        self.on_direct: Callable[[PeerId, int], object] = _do_nothing
        self.dropped: Counter[str] = Counter()
        self._node = node
        self._chain_id = node.chain_id
        self._keys = CallKeys(self._chain_id)
        self._cards = CallKeyCertificateStore(self._chain_id, self._node_key)
        self._routing = CallRouting(self._member_of)
        self._notices = NoticeStore(self._chain_id, self._node_key, lambda: node.state.members)
        self._own_id = node.key.key_id
        self._limits: dict[str, RateLimit] = {}
        self._liveness = NodeLiveness()
        self._questions = QuestionBatches()
        self._has_questions = asyncio.Event()
        self._kept_alive_ms: dict[PeerId, int] = {}
        self._introduced_ms: dict[PeerId, int] = {}
        self._alive: set[PeerId] = set()
        """Nodes that were alive at the last tick."""
        self._cards_sent_ms = self._digests_sent_ms = 0
        self._clock_difference_ms = now_ms() - steady_ms()

    # -- for the call service ----------------------------------------------------------------------------------------

    def send(self, member_id: str, message: CallMessage) -> bool:
        """Send a message to all nodes of a member; return False if none can be reached."""
        content = encode_call_message(message)
        cards = self._cards.valid_certificates_of(member_id, wall_ms=now_ms())
        return True in [self._send_content(card, content) for card in cards]

    def send_to_one(self, member_id: str, message: CallMessage) -> bool:
        """Send a message to one node of a member, preferably one that is alive; return False if none is reached."""
        content = encode_call_message(message)
        time_ms = steady_ms()
        cards = self._cards.valid_certificates_of(member_id, wall_ms=now_ms())
        cards = [card for card in cards if self._routing.next_hops(card.key_id)]
        shuffle(cards)
        cards.sort(key=lambda card: not self._liveness.is_alive(card.key_id, now_ms=time_ms))
        return any(self._send_content(card, content) for card in cards)

    def send_to_node(self, node_id: PeerId, message: CallMessage) -> bool:
        """Send a message to one node; return False if it cannot be reached."""
        card = self._cards.latest_certificate_of(node_id)
        return card is not None and self._send_content(card, encode_call_message(message))

    def is_reachable(self, member_id: str) -> bool:
        """Return whether all nodes of a member are alive, so that its messages arrive."""
        nodes = self._nodes_of(member_id)
        time_ms = steady_ms()
        return (bool(nodes) or self._is_only_node(member_id)) and all(
            self._liveness.is_alive(node_id, now_ms=time_ms) and self._node.has_prompt_connection(node_id)
            for node_id in nodes
        )

    def has_all_messages(self, member_id: str) -> bool:
        """Return whether all recent messages of a member have arrived, and this node is up to date."""
        return (
            self._node.behind_blocks < BEHIND_BLOCKS
            and self.is_reachable(member_id)
            and self._liveness.has_all_messages(member_id, self._nodes_of(member_id), now_ms=steady_ms())
        )

    def ask(self, member_id: str, question: NumberQuestion, on_answer: OnAnswer) -> None:
        """Ask all nodes of a member about a call that shows its number; call ``on_answer`` once all have answered.

        If one of them does not answer, ``on_answer`` is never called.
        """
        if self._is_only_node(member_id):
            on_answer(NO_OBJECTION)
            return
        self._questions.ask(member_id, question, on_answer, now_ms=steady_ms())
        self._send_questions(member_id)

    def _send_questions(self, member_id: str) -> None:
        nodes = self._nodes_of(member_id)
        message = self._questions.next_batch(member_id, nodes, now_ms=steady_ms())
        if message is not None:
            self.send(member_id, message)
        if nodes and member_id in self._questions.members_with_questions():
            self._has_questions.set()

    def expected_answer_ms(self, member_id: str) -> int:
        """Return how long a member's nodes usually take to answer a question, 0 if they cannot be reached now."""
        return self._questions.expected_answer_ms(member_id) if self.is_reachable(member_id) else 0

    def _is_only_node(self, member_id: str) -> bool:
        """Return whether this is the only node of a member."""
        return bool(member_id) and member_id == self._member_of(self._own_id) and not self._nodes_of(member_id)

    def _nodes_of(self, member_id: str) -> list[PeerId]:
        cards = self._cards.valid_certificates_of(member_id, wall_ms=now_ms())
        return [card.key_id for card in cards if card.key_id != self._own_id]

    def publish_notice(self, raw: bytes, *, until_ms: int, name: bytes | None = None) -> bool:
        """Send a notice (a short signed message) to all nodes of the chain, also to those that connect later.

        Returns False if the chain does not know this node, or its member has published too much. Raises FieldError.

        raw: at most 1 KiB. until_ms: by the wall clock, at most an hour from now. name: 16 evenly distributed bytes; a
        later notice with the same name replaces this one.
        """
        key = self._node.key
        time_ms = now_ms()
        if len(raw) > limits.NOTICE_BYTES_MAX:
            raise FieldError(
                "the message is too long", where="raw", expected=f"<= {limits.NOTICE_BYTES_MAX} bytes", actual=len(raw)
            )
        if not time_ms < until_ms <= time_ms + limits.NOTICE_LIFE_MS_MAX:
            raise FieldError("must be within the next hour", where="until_ms", expected=f"> {time_ms}", actual=until_ms)
        if name is not None and len(name) != NAME_BYTES:
            raise FieldError("invalid name", where="name", expected=f"{NAME_BYTES} bytes", actual=len(name))
        name = name or sha256(raw).digest()[:NAME_BYTES]
        member_id = self._member_of(key.key_id)
        known = self._notices.find(member_id, name)
        from_ms = time_ms if known is None else max(time_ms, known.from_ms + 1)
        unsigned = Notice(key.key_id, name, from_ms, max(until_ms, from_ms), raw, bytes(64))
        try:
            notice = replace(unsigned, signature=key.sign(notice_digest(self._chain_id, unsigned)))
        except SignerUnavailable:
            return False
        if not member_id or not self._notices.publish(notice, member_id):
            return False
        self._forward_notices([notice])
        self.on_published(member_id, raw)
        return True

    # -- for the node ------------------------------------------------------------------------------------------------

    def peer_up(self, peer_id: PeerId) -> None:
        """Begin to exchange messages over a new connection to a peer."""
        self._routing.peer_up(peer_id)
        self._renew_key()
        self._introduce(peer_id)

    def _introduce(self, peer_id: PeerId) -> None:
        """Send a new peer what it needs to exchange messages with other nodes through this one.

        These are all call-key certificates, a list of the nodes that can be reached through this one, and a summary of
        the notices (short signed messages) that this node has.
        """
        if steady_ms() - self._introduced_ms.get(peer_id, 0) < INTRODUCTION_MS:
            return
        self._introduced_ms[peer_id] = steady_ms()
        for message in certificate_messages(self._cards):
            self._node.send_urgent(peer_id, message)
        self._node.send_urgent(peer_id, self._routing.reaches())
        self._notices.peer_up(peer_id)
        self._node.send(peer_id, self._notices.digests())

    def peer_down(self, peer_id: PeerId) -> None:
        """Forget a connection that has ended; messages to this peer may still go through other nodes."""
        self._routing.peer_down(peer_id)
        self._liveness.disconnected(peer_id)
        self._kept_alive_ms.pop(peer_id, None)
        self._introduced_ms.pop(peer_id, None)
        self._notices.peer_down(peer_id)

    def receive(self, peer_id: PeerId, frame: CallFrame) -> float | None:
        """Process a message of a peer; return for how many seconds to stop reading from this peer.

        None: go on reading at once. 0: let other peers have their turn first, because this message may have taken
        milliseconds.
        """
        try:
            if isinstance(frame, Sealed):
                return self._receive_sealed(peer_id, frame)
            if not self._routing.may_receive(peer_id, now_ms=steady_ms()):
                self.dropped[Action.TOO_MANY.value] += 1
                return PAUSE_S
            if isinstance(frame, Reaches):
                self._routing.receive_reaches(frame, peer_id)
            elif isinstance(frame, Cards):
                self._receive_cards(peer_id, frame)
            elif isinstance(frame, Notices):
                self._receive_notices(peer_id, frame)
            elif isinstance(frame, NoticeDigests):
                self._notices.receive_digests(frame, peer_id, now_ms=steady_ms())
            else:
                for message in self._notices.answer(frame, peer_id, now_ms=steady_ms()):
                    self._node.send(peer_id, message)
        except LedgerError as error:
            self._node.reject(peer_id, error)
        return 0.0

    # -- in the background -------------------------------------------------------------------------------------------

    async def run(self) -> None:
        """Call ``tick`` every second until cancelled.

        This node does not tell other nodes when it stops. Its proxies then send calls that nobody announces. Other
        carriers do not treat these calls as forged, because they notice that a node of this member does not answer.
        """
        self.tick()
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(repeat(self.tick, TICK_S))
            tasks.create_task(self._keep_sending_questions())

    async def _keep_sending_questions(self) -> None:
        """Send collected questions when they are due."""
        while True:
            await self._has_questions.wait()
            await asyncio.sleep(STALE_MS / 1000)
            self._has_questions.clear()
            for member_id in self._questions.members_with_questions():
                self._send_questions(member_id)

    def tick(self) -> None:
        """Do what is due: renew the call key; send call-key certificates, keep-alives, routes, notices, questions."""
        self._detect_suspension()
        self._cards.expire(wall_ms=now_ms())
        self._keys.expire(now_ms=now_ms())
        self._renew_key()
        reaches = self._routing.changed_reaches()
        messages: list[Message] = [] if reaches is None else [reaches]
        if steady_ms() - self._cards_sent_ms >= limits.CARDS_INTERVAL_MS:
            self._cards_sent_ms = steady_ms()
            messages = [*certificate_messages(self._cards), *messages]
        for peer_id in self._routing.peers:
            for message in messages:
                self._node.send_urgent(peer_id, message)
        self._keep_alive()
        self._sync_notices()
        for member_id in self._questions.members_with_questions():
            self._send_questions(member_id)

    def _detect_suspension(self) -> None:
        """Forget which nodes are alive if the machine was suspended, because its monotonic clock stood still."""
        difference_ms = now_ms() - steady_ms()
        if abs(difference_ms - self._clock_difference_ms) > CLOCK_SET_MS:
            self._liveness.retain(())
        self._clock_difference_ms = difference_ms

    def _sync_notices(self) -> None:
        """Request notices (short signed messages) that only peers have, and tell peers which ones this node has."""
        self._notices.expire(wall_ms=now_ms())
        for peer_id, request in self._notices.requests(now_ms=steady_ms()):
            self._node.send(peer_id, request)
        if steady_ms() - self._digests_sent_ms >= limits.NOTICES_INTERVAL_MS:
            self._digests_sent_ms = steady_ms()
            digests = self._notices.digests()
            for peer_id in self._routing.peers:
                self._node.send(peer_id, digests)

    def _keep_alive(self) -> None:
        """Send empty messages to other nodes, and find out which ones are no longer alive."""
        time_ms = steady_ms()
        present = {card.key_id: card for card in self._cards if card.until_ms > now_ms()}
        self._liveness.retain(present)
        alive = {key_id for key_id in present if self._liveness.is_alive(key_id, now_ms=time_ms)}
        if self._alive - alive:
            self.on_node_lost()
        self._alive = alive
        self._kept_alive_ms = {key_id: at_ms for key_id, at_ms in self._kept_alive_ms.items() if key_id in present}
        for key_id, card in present.items():
            if time_ms - self._kept_alive_ms.get(key_id, 0) >= KEEP_ALIVE_MS and self._send_content(card, b""):
                self._kept_alive_ms[key_id] = time_ms

    def _renew_key(self) -> None:
        """Make a new call key, and send its certificate to all peers, unless there is a key that other nodes accept."""
        key = self._node.key
        time_ms = now_ms()
        self._own_id = key.key_id
        known = self._cards.latest_certificate_of(key.key_id)
        member_id = self._member_of(key.key_id)
        is_replaced = known is not None and known != self._keys.card
        if not member_id or not (is_replaced or self._keys.needs_renewal(key, now_ms=time_ms)):
            return
        if self._keys.card is not None and self._keys.card.key_id != key.key_id:
            # The node key was rotated: others must not wait for messages of the earlier one.
            # The token with the earlier key may be gone for good.
            with suppress(SignerUnavailable):
                final = self._keys.revocation_certificate(now_ms=time_ms)
                self._send_call_key_certificates([final] if final is not None else [])
        # Others may have a card from before a restart that is later than this clock.
        try:
            card = self._keys.renew(key, now_ms=time_ms, after_ms=known.from_ms if known is not None else 0)
        except SignerUnavailable:
            # The next tick tries again.
            return
        self._cards.add(card, member_id)
        self._send_call_key_certificates([card])

    # -- received messages -------------------------------------------------------------------------------------------

    def _receive_cards(self, peer_id: PeerId, message: Cards) -> None:
        before = {card.key_id: self._cards.latest_certificate_of(card.key_id) for card in message.cards}
        new = self._cards.receive(message, now_ms=steady_ms(), wall_ms=now_ms())
        for card in new:
            if card.key_id != self._own_id and is_after_restart(card, before[card.key_id]):
                self.on_node_restarted(self._member_of(card.key_id))
                if card.key_id == peer_id:
                    # Only its call service has restarted, and the connection has survived.
                    self._introduce(peer_id)
        self._send_call_key_certificates([card for card in new if card.key_id != self._own_id], excluded=peer_id)
        if any(card.key_id == self._own_id for card in new):
            self._renew_key()

    def _receive_notices(self, peer_id: PeerId, message: Notices) -> None:
        new = self._notices.receive(message, peer_id, now_ms=steady_ms(), wall_ms=now_ms())
        if not message.is_answer:
            self._forward_notices([notice for _, notice in new], excluded=peer_id)
        for member_id, notice in new:
            self.on_published(member_id, notice.raw)

    def _receive_sealed(self, peer_id: PeerId, message: Sealed) -> float | None:
        action = self._routing.receive(message, peer_id, self._own_id, now_ms=steady_ms())
        if action is Action.DECRYPT:
            self._decrypt(message)
        elif action is Action.RELAY:
            self._send_sealed(message.addressee, message)
        else:
            self.dropped[action.value] += 1
            if action is Action.TOO_MANY:
                return PAUSE_S
        return None

    def _decrypt(self, message: Sealed) -> None:
        """Decrypt and process a message for this node."""
        member_id = self._member_of(message.sender)
        try:
            opened = self._keys.decrypt(message, self._cards.latest_certificate_of(message.sender), now_ms=now_ms())
        except UndecryptableError as error:
            self.dropped[error.fault.value] += 1
            if error.fault is DropReason.LATE:
                # One of the two clocks is wrong, so announcements are dropped as well.
                self._liveness.message_lost(member_id, now_ms=steady_ms())
            return
        if opened is None or not member_id:
            self.dropped["unknown key"] += 1
            return
        self._liveness.message_received(message.sender, now_ms=steady_ms())
        if opened.missed:
            self._liveness.message_lost(member_id, now_ms=steady_ms())
        if opened.content:
            self._process_content(message.sender, member_id, opened.content)

    def _process_content(self, node_id: PeerId, member_id: str, content: bytes) -> None:
        limit = self._limits.get(member_id)
        if limit is None:
            limit = self._limits[member_id] = RateLimit(
                limits.CALL_MESSAGES_BURST_MAX, limits.CALL_MESSAGES_PER_S, 1_000
            )
        if not limit.take(now_ms=steady_ms()):
            self.dropped["too many"] += 1
            self._liveness.message_lost(member_id, now_ms=steady_ms())
            return
        try:
            message = decode_call_message(content)
        except EncodingError:
            # It may be a message of a later version.
            self.dropped["unreadable"] += 1
            return
        if isinstance(message, NumberQuestions):
            self.on_questions(member_id, message, partial(self.send_to_node, node_id))
        elif isinstance(message, NumberAnswers):
            self._questions.receive(member_id, node_id, message, now_ms=steady_ms())
            self._send_questions(member_id)
        elif isinstance(message, DirectPort):
            self.on_direct(node_id, message.port)
        elif isinstance(message, RegistrationMessage):
            self.on_registration(member_id, message, partial(self.send_to_node, node_id))
        else:
            self.on_message(member_id, message)

    # -- for direct connections --------------------------------------------------------------------------------------

    def make_connection_proof(self, node_id: PeerId) -> Sealed | None:
        """Return a message that proves this node's identity to another one, or None if a call key is missing."""
        card = self._cards.latest_certificate_of(node_id)
        return None if card is None or self._keys.card is None else self._keys.encrypt(b"", card, now_ms=now_ms())

    def verify_connection_proof(self, message: Sealed) -> PeerId | None:
        """Return the node that has proven its identity with a message, or None if the proof is not valid."""
        try:
            opened = self._keys.decrypt(message, self._cards.latest_certificate_of(message.sender), now_ms=now_ms())
        except UndecryptableError:
            return None
        return message.sender if opened is not None and message.addressee == self._own_id else None

    # -- sent messages -----------------------------------------------------------------------------------------------

    def _send_content(self, card: CallKeyCertificate, content: bytes) -> bool:
        """Encrypt a message for the node that has the certificate ``card``, and send it.

        Returns False if there is no route to the node.
        """
        if card.key_id == self._own_id or self._keys.card is None:
            return False
        hops = self._routing.next_hops(card.key_id)
        if not hops:
            if content:
                self._keys.skip_number(card)
            return False
        sealed = self._keys.encrypt(content, card, now_ms=now_ms())
        return True in [self._send_sealed(peer_id, sealed) for peer_id in hops]

    def _send_sealed(self, peer_id: PeerId, sealed: Sealed) -> bool:
        return self._routing.may_send(peer_id, now_ms=steady_ms()) and self._node.send_urgent(peer_id, sealed)

    def _send_call_key_certificates(self, cards: list[CallKeyCertificate], excluded: PeerId = b"") -> None:
        """Send call-key certificates to all peers except ``excluded``."""
        for message in certificate_messages(cards):
            for peer_id in self._routing.peers:
                if peer_id != excluded:
                    self._node.send_urgent(peer_id, message)

    def _forward_notices(self, notices: list[Notice], excluded: PeerId = b"") -> None:
        """Send new notices (short signed messages) to all peers except ``excluded``."""
        if notices:
            message = Notices(notices, 0)
            for peer_id in self._routing.peers:
                if peer_id != excluded:
                    self._node.send(peer_id, message)

    # -- keys --------------------------------------------------------------------------------------------------------

    def _node_key(self, key_id: bytes) -> tuple[str, bytes] | None:
        entry = self._node.node_key(key_id)
        return None if entry is None else (entry.member_id, entry.public_key)

    def _member_of(self, key_id: bytes) -> str:
        entry = self._node.node_key(key_id)
        return "" if entry is None else entry.member_id
