"""Spreads members' signatures under proposed rule changes among the nodes, until enough members agree. Does no I/O.

Each node sends all proposed changes and signatures that it has, so a node that was offline gets them from any peer.

Source: docs/spec/protocol.md, "Peering".
"""

from collections.abc import Callable, Sequence

from consensus.engine_output import MessageVerdict
from p2p import limits
from p2p.messages import DecisionConsents, Decisions, Message
from p2p.peer_scores import PeerId


class DecisionExchange:
    """Exchanges ``Decisions`` messages with peers: proposed rule changes, and the signatures of members that agree.

    decisions: returns all changes and signatures that this node has.
    on_decisions: adds those of a peer; returns whether anything was new. Raises LedgerError for an invalid signature.
    """

    def __init__(
        self,
        decisions: Callable[[], Sequence[DecisionConsents]],
        on_decisions: Callable[[PeerId, Sequence[DecisionConsents]], bool],
    ) -> None:
        self._decisions = decisions
        self._on_decisions = on_decisions
        self._peers: set[PeerId] = set()
        self._due_ms: int | None = None
        self._sends: list[tuple[PeerId, Message]] = []

    def peer_up(self, peer_id: PeerId, *, now_ms: int) -> None:
        """Add a peer that has connected."""
        self._peers.add(peer_id)
        self._send([peer_id])
        if self._due_ms is None:
            self._due_ms = now_ms + limits.DECISIONS_INTERVAL_MS

    def peer_down(self, peer_id: PeerId) -> None:
        """Remove a peer that has disconnected."""
        self._peers.discard(peer_id)

    def receive(self, message: Decisions, sender: PeerId, *, now_ms: int) -> MessageVerdict:
        """Process a message, and forward new decisions. Raises LedgerError for an invalid signature."""
        # [IGNORE] The sender is still connected. Its message may have waited while the connection closed.
        if sender not in self._peers:
            return MessageVerdict.IGNORE
        if not self._on_decisions(sender, message.wanted):
            return MessageVerdict.IGNORE
        self.decisions_changed(now_ms=now_ms)
        return MessageVerdict.ACCEPT

    def decisions_changed(self, *, now_ms: int) -> None:
        """Note changed decisions, which are sent to every peer soon, together with further changes until then."""
        soon_ms = now_ms + limits.DECISIONS_DELAY_MS
        self._due_ms = soon_ms if self._due_ms is None else min(self._due_ms, soon_ms)

    def next_timer_ms(self) -> int | None:
        """Return when ``handle_timer`` is due; None if there is nothing to wait for."""
        return self._due_ms if self._peers else None

    def handle_timer(self, *, now_ms: int) -> None:
        """Send the decisions to every peer if due."""
        if self._due_ms is not None and now_ms >= self._due_ms:
            self._due_ms = now_ms + limits.DECISIONS_INTERVAL_MS
            self._send(sorted(self._peers))

    def take_sends(self) -> list[tuple[PeerId, Message]]:
        """Return the new messages to send, each only once."""
        sends = self._sends
        self._sends = []
        return sends

    def _send(self, peers: Sequence[PeerId]) -> None:
        """Send each of ``peers`` the decisions, if there are any."""
        if wanted := list(self._decisions()):
            self._sends += [(peer_id, Decisions(wanted)) for peer_id in peers]
