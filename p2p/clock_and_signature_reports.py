"""Exchanges ``Seen`` messages, in which peers report the latest signatures they saw of each other, and compare clocks.

Does no I/O. A message that says 12:00:00 and arrives at 12:00:01 comes from a slow clock, or took a second. To tell the
two apart, each side measures this difference and reports it. Half of the difference between the two reports is the
clock skew, provided that messages take equally long in both directions.

A full link or a slow disk delays only one direction. The sum of the two reports is the round trip, whatever the clocks
say, and so shows such a delay. The part of a skew that it can explain is not attributed to the clock.

Source: docs/spec/protocol.md, "Peering"; for clocks RFC 5905, section 8.
"""

from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

from consensus.engine_output import MessageVerdict
from ledger.block import Vote
from p2p import limits
from p2p.messages import Message, Seen
from p2p.peer_scores import PeerId

STEP_MS = 1_000
"""A clock that changes by this much was set. Drift and rounding are far smaller."""


@dataclass(slots=True)
class _PeerClock:
    """Comparisons with the clock of one peer.

    samples_ms: by how much the peer's clock seemed ahead, the latest value last.
    reported_ms: by how much our clock seemed ahead, as the peer reported.
    doubtful_reports: how many further reports may rest on samples from before our clock was set.
    votes: our member's latest votes that the peer reported on this connection.
    """

    samples_ms: deque[int] = field(default_factory=lambda: deque(maxlen=limits.SKEW_SAMPLES))
    reported_ms: int | None = None
    doubtful_reports: int = 0
    votes: Sequence[Vote] = ()

    def add(self, sample_ms: int, reported_ms: int | None) -> None:
        """Add the sample and the report of a message, and discard values from before either clock was set."""
        if not self._is_stale(sample_ms, reported_ms):
            self.reported_ms = reported_ms
        self.doubtful_reports = max(self.doubtful_reports - 1, 0)
        if self.reported_ms is not None:
            # A sample that makes the round trip negative is from before the peer's clock was set back.
            possible = [earlier_ms for earlier_ms in self.samples_ms if earlier_ms + self.reported_ms < STEP_MS]
            self.samples_ms = deque(possible, limits.SKEW_SAMPLES)
        self.samples_ms.append(sample_ms)

    def _is_stale(self, sample_ms: int, reported_ms: int | None) -> bool:
        """Return whether a report predates a step of our clock: the stored report gives a round trip closer to zero."""
        if not self.doubtful_reports or reported_ms is None or self.reported_ms is None:
            return False
        return abs(sample_ms + self.reported_ms) < abs(sample_ms + reported_ms)

    @property
    def apparent_skew_ms(self) -> int | None:
        """Return by how much the peer's clock seems ahead, judged by its fastest message; None before the first.

        The transfer time of that message is not added, so the clock seems less far ahead than it is.
        """
        return max(self.samples_ms, default=None)

    @property
    def ahead_ms(self) -> int | None:
        """Return by how much the peer's clock is ahead; None before its first message."""
        apparent_skew_ms = self.apparent_skew_ms
        if apparent_skew_ms is None:
            return None
        if self.reported_ms is None:
            return apparent_skew_ms
        skew_ms = (apparent_skew_ms - self.reported_ms) // 2
        doubt_ms = max(0, self.round_trip_ms - limits.SYMMETRIC_ROUND_TRIP_MS) // 2
        return max(0, skew_ms - doubt_ms) if skew_ms > 0 else min(0, skew_ms + doubt_ms)

    @property
    def round_trip_ms(self) -> int:
        """Return the transfer times of the fastest message in each direction, added up; 0 if one is unknown."""
        apparent_skew_ms = self.apparent_skew_ms
        if apparent_skew_ms is None or self.reported_ms is None:
            return 0
        return max(0, -(apparent_skew_ms + self.reported_ms))


class PeerReportExchange:
    """Exchanges ``Seen`` messages with each peer: clock readings, and the latest signatures seen of each other.

    make_message: returns the message for a peer, given its key id and by how many milliseconds its clock seems ahead
        (None before its first message).
    on_message: processes the message of a peer. Raises LedgerError for an invalid signature.
    """

    def __init__(
        self, make_message: Callable[[PeerId, int | None], Seen], on_message: Callable[[PeerId, Seen], None]
    ) -> None:
        self._make_message = make_message
        self._on_message = on_message
        self._peers: dict[PeerId, _PeerClock] = {}
        self._due_ms: int | None = None
        self._sends: list[tuple[PeerId, Message]] = []

    @property
    def skews_ms(self) -> list[int]:
        """Return by how much the clocks of the peers are ahead of ours, ascending."""
        return sorted(ahead_ms for peer in self._peers.values() if (ahead_ms := peer.ahead_ms) is not None)

    def skew_ms_of(self, peer_id: PeerId) -> int | None:
        """Return by how much the clock of a peer is ahead of ours; None if that is unknown."""
        peer = self._peers.get(peer_id)
        return None if peer is None else peer.ahead_ms

    def round_trip_ms(self, peer_id: PeerId) -> int:
        """Return the round trip to a peer by the latest reports; 0 if it is unknown."""
        peer = self._peers.get(peer_id)
        return 0 if peer is None else peer.round_trip_ms

    def is_delivered(self, vote: Vote) -> bool:
        """Return whether every connected peer has reported that it has one of our votes."""
        return all(vote in peer.votes for peer in self._peers.values())

    def peer_up(self, peer_id: PeerId, *, now_ms: int) -> None:
        """Add a peer that has connected, and send it the first message."""
        self._peers[peer_id] = _PeerClock()
        self._send(peer_id)
        if self._due_ms is None:
            self._due_ms = now_ms + limits.SEEN_INTERVAL_MS

    def peer_down(self, peer_id: PeerId) -> None:
        """Remove a peer that has disconnected."""
        self._peers.pop(peer_id, None)

    def clock_set(self, by_ms: int) -> None:
        """Correct the samples after this node's clock was set forward by ``by_ms``, or back."""
        for peer_id, peer in self._peers.items():
            peer.samples_ms = deque((ms - by_ms for ms in peer.samples_ms), limits.SKEW_SAMPLES)
            if peer.reported_ms is not None:
                peer.reported_ms += by_ms
            # The peer reports the best of its samples, and a further report may be on its way.
            peer.doubtful_reports = limits.SKEW_SAMPLES + 1
            if abs(by_ms) >= STEP_MS:
                # The time that we reported last must not confirm the peer's clock any longer.
                self._send(peer_id)

    def receive(self, message: Seen, sender: PeerId, *, wall_ms: int) -> MessageVerdict:
        """Process a message; ``wall_ms`` is this node's clock. Raises LedgerError for an invalid signature."""
        peer = self._peers.get(sender)
        # [IGNORE] The sender is still connected. Its message may have waited while the connection closed.
        if peer is None:
            return MessageVerdict.IGNORE
        is_first = not peer.samples_ms
        peer.add(message.now_ms - wall_ms, message.skew_ms)
        peer.votes = message.votes
        if is_first and message.skew_ms is None:
            # This is the first sample of the peer's clock, so the skew can now be reported to the peer.
            self._send(sender)
        self._on_message(sender, message)
        return MessageVerdict.ACCEPT

    def next_timer_ms(self) -> int | None:
        """Return when ``handle_timer`` is due; None if there is nothing to wait for."""
        return self._due_ms if self._peers else None

    def handle_timer(self, *, now_ms: int) -> None:
        """Send every peer a new message if due."""
        if self._due_ms is not None and now_ms >= self._due_ms:
            self._due_ms = now_ms + limits.SEEN_INTERVAL_MS
            for peer_id in self._peers:
                self._send(peer_id)

    def take_sends(self) -> list[tuple[PeerId, Message]]:
        """Return the new messages to send, each only once."""
        sends = self._sends
        self._sends = []
        return sends

    def _send(self, peer_id: PeerId) -> None:
        self._sends.append((peer_id, self._make_message(peer_id, self._peers[peer_id].apparent_skew_ms)))
