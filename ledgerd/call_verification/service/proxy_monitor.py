"""Estimates whether proxies may have sent calls that this node has not announced yet, or never will.

Before a proxy sends a call, it asks this node to announce it to the callee's carrier, and waits some milliseconds. If
this process was paused, the proxy sends the call nevertheless; the request waits in a socket, and is processed later.
But some proxies give up: while the node does not answer, they send no requests. Then these calls are never announced.

Source: docs/spec/protocol.md, "Calls".
"""

import asyncio
import select
from collections import deque
from collections.abc import Iterable
from typing import Final, Protocol

from ledger.util.time_units import HOUR_MS
from ledgerd.base.runtime.clock import steady_ms
from ledgerd.call_verification.impairments import Impairment

PAUSE_MS_MIN: Final = 5
"""Shorter delays of this process do not count as pauses: proxies still have time to announce all their calls."""
BACKLOG_MS_MIN: Final = 100
"""Time that proxies get to announce their calls after a pause of at least ``LATE_MS``.

Some of their requests may have waited for a free process. Shorter pauses only show that the machine is busy.
"""
LATE_MS: Final = 20
BACKLOG_FACTOR: Final = 2
"""Proxies also get this many times the length of the pause, which they need if they are busy two thirds of the time."""
FREQUENT: Final = 4
FREQUENT_PAUSE_MS: Final = 10
FREQUENT_WITHIN_MS: Final = 2_000
"""If ``FREQUENT`` pauses longer than ``FREQUENT_PAUSE_MS`` occur within this time, the machine and its proxies are
overloaded. In measurements, nodes with 250 calls a second each had no such pause in this time, and nodes that also
accepted records as fast as they could had at least six."""
SAMPLES: Final = 200
LATE_SAMPLE_MS: Final = 3
CONTENDED: Final = 12
"""With so many late samples among the last ``SAMPLES``, programs compete for the cores. Proxies, which are busier, are
then later by much more: with 2 of 100 samples late, 99 of 100 announcements were known after 13 ms; with 20, after
131 ms."""
BUSY_WAIT_MS: Final = 300
"""Time that proxies get to announce their calls if any sample is late. It rises evenly to ``CONTENDED_WAIT_MS``."""
CONTENDED_WAIT_MS: Final = 1_000
SATURATED: Final = 30
"""With so many late samples, the delay of proxies cannot be estimated, and must be measured."""
PROBES_MIN: Final = 4
PROBES_WITHIN_MS: Final = 2_000
"""The delay counts as measured if other carriers have verified ``PROBES_MIN`` of this carrier's calls in this time:
they ask about every call that arrives before its announcement."""
PROBE_POLL_S: Final = 0.1
DELAY_FACTOR: Final = 2
"""Proxies also get this many times their longest measured delay, which is enough even while their queue grows."""
DELAY_MEMORY_MS: Final = 4_000
STALL_MS: Final = 250
"""While the delay is measured, it includes the effect of shorter pauses, which then need no estimate of their own."""
NEGLIGIBLE_MS: Final = 40
"""A shorter backlog is ignored, because it delays no call for longer than its proxy would wait."""
ANNOUNCE_DELAY_MS_MAX: Final = 3_000
"""If proxies need longer than this to announce their calls, the calls count as lost: no verdict waits so long."""
BACKLOG_MS_MAX: Final = 30_000
GIVE_UP_MS: Final = 30
"""If this process pauses for longer, a proxy may give up, and send calls without announcing them."""
NEAR_MS: Final = 1_000
"""A proxy counts as having given up only if it sent a request at most this long before or after the pause."""
LOST_MS: Final = 3_000
"""How long calls may still arrive at other carriers without an announcement, after a proxy has given up.

With docs/opensips/calls.cfg, OpenSIPS checks once a second whether its node is back; the rest is for the call's way
through other networks."""
KEEP_ALIVE_MS: Final = 3_500
"""Proxies send a keep-alive every second; two of three may be late."""
REMOVED_MS: Final = HOUR_MS
"""A proxy without a keep-alive for so long was shut down."""
NAMES_MAX: Final = 1_000
BACKLOG_MAX: Final = 4_096
"""Maximum number of connections that wait to be accepted: Linux keeps no more, by default."""
API_BACKLOG_MAX: Final = 128
"""The same limit at the node's API, whose sockets are unknown here."""
ROUNDS: Final = 12
"""Number of rounds of the event loop that pass from accepting a proxy's connection until its call is announced."""
PERSISTENT: Final = b"kamailio"
"""Beginning of the ``User-Agent`` of programs that announce each call, even if late. Kamailio, with
docs/kamailio/calls.cfg, sends a call after 45 ms, but waits for the answer for 4 s."""


class Socket(Protocol):
    """A listening socket."""

    def fileno(self) -> int:
        """Return its file descriptor."""


def _is_full_within(times_ms: deque[int], within_ms: int) -> bool:
    """Return whether a bounded queue of times is full, and all of them are recent."""
    return len(times_ms) == times_ms.maxlen and steady_ms() < times_ms[0] + within_ms


class _Backlog:
    """Estimates the backlog that pauses of this process cause in proxies.

    Attributes:
        paused_ms: total length of the pauses.
        end_ms: when proxies will have announced all calls that they sent during them.
    """

    def __init__(self) -> None:
        self.paused_ms = self.end_ms = 0

    def add_pause(self, paused_ms: int) -> None:
        """Record a pause that has just ended."""
        time_ms = steady_ms()
        self.paused_ms += paused_ms
        from_ms = max(self.end_ms, time_ms + BACKLOG_MS_MIN)
        self.end_ms = min(from_ms + BACKLOG_FACTOR * paused_ms, time_ms + BACKLOG_MS_MAX)

    def left_ms(self) -> int:
        """Return how long proxies may still need."""
        left_ms = self.end_ms - steady_ms()
        return left_ms if left_ms >= NEGLIGIBLE_MS else 0


class ProxyMonitor:
    """Estimates whether proxies have sent calls that are not announced yet, from their requests and pauses here."""

    def __init__(self) -> None:
        self._sockets: select.poll | None = None
        self._keep_alives_ms: dict[str, int] = {}
        """Time of the last keep-alive by name of the proxy."""
        self._pause_end_ms = -BACKLOG_MS_MAX
        self._late_samples: deque[bool] = deque([False] * SAMPLES, maxlen=SAMPLES)
        self._late_count = 0
        """How many of ``_late_samples`` are true."""
        self._frequent_ms: deque[int] = deque(maxlen=FREQUENT)
        """Ends of the last pauses of ``FREQUENT_PAUSE_MS``."""
        self._probes_ms: deque[int] = deque(maxlen=PROBES_MIN)
        """When other carriers last reported that they had verified a call."""
        self._delays: deque[tuple[int, int]] = deque()
        """Time and delay of recent late announcements, without those that a newer, longer delay supersedes."""
        self._contended_ms = -BACKLOG_MS_MAX
        """When an announcement was last late while the machine was busy."""
        self._gave_up_ms = -NEAR_MS
        """When a wait for announcements last took too long."""
        # The backlog after all pauses of at least ``LATE_MS``, and after those of at least ``STALL_MS``.
        self._pauses = _Backlog()
        self._stalls = _Backlog()
        self._long_pause_ms = self._request_ms = self._lost_ms = -LOST_MS
        """Times: the end of the last pause above ``GIVE_UP_MS``; the last request of a proxy that may give up; and
        when such a pause and such a request were last less than ``NEAR_MS`` apart."""

    def set_listening_sockets(self, sockets: Iterable[Socket]) -> None:
        """Set the sockets at which this process accepts connections of proxies: unprocessed requests may wait there."""
        self._sockets = select.poll()
        for one in sockets:
            self._sockets.register(one.fileno(), select.POLLIN)

    # -- pauses --------------------------------------------------------------------------------------------------------

    def add_request(self, user_agent: bytes = b"") -> None:
        """Record that a proxy has sent a request. user_agent: the request's header ``User-Agent``."""
        if user_agent.lower().startswith(PERSISTENT):
            return
        self._request_ms = time_ms = steady_ms()
        if time_ms <= self._long_pause_ms + NEAR_MS:
            self._lost_ms = time_ms

    def add_timer_lateness(self, late_ms: int) -> None:
        """Record by how many milliseconds a timer of this process was late."""
        is_late = late_ms >= LATE_SAMPLE_MS
        self._late_count += is_late - self._late_samples[0]
        self._late_samples.append(is_late)
        self.add_process_pause(late_ms)

    def add_process_pause(self, delay_ms: int) -> None:
        """Record that requests may have waited for the last ``delay_ms``; overlapping delays count once."""
        time_ms = steady_ms()
        paused_ms = min(delay_ms, time_ms - self._pause_end_ms)
        if delay_ms <= PAUSE_MS_MIN or paused_ms <= 0:
            return
        self._pause_end_ms = time_ms
        if paused_ms > FREQUENT_PAUSE_MS:
            self._frequent_ms.append(time_ms)
        if delay_ms >= LATE_MS:
            self._pauses.add_pause(paused_ms)
        if delay_ms >= STALL_MS:
            self._stalls.add_pause(paused_ms)
        if delay_ms > GIVE_UP_MS:
            self._long_pause_ms = time_ms
            if time_ms <= self._request_ms + delay_ms + NEAR_MS:
                self._lost_ms = time_ms

    def add_refused_connection(self) -> None:
        """Record that a proxy could not connect, and so did not announce a call."""
        self._lost_ms = steady_ms()

    def is_api_used(self) -> bool:
        """Return whether proxies have lately used the node's API, instead of the call service's own port.

        Requests that wait there cannot be seen: only the sockets of that port are watched (``set_listening_sockets``).
        """
        return self._sockets is None and steady_ms() <= self._request_ms + 10 * NEAR_MS

    def add_verified_call(self) -> None:
        """Record that another carrier has verified a call of this one."""
        self._probes_ms.append(steady_ms())

    def add_late_announcement(self, delay_ms: int) -> None:
        """Record that a proxy announced a call ``delay_ms`` after another carrier had asked about it.

        This counts while the machine is busy, and afterwards until proxies have caught up. Otherwise anybody could
        delay all denials by forging a number and then calling from it.
        """
        time_ms = steady_ms()
        if self._is_contended():
            self._contended_ms = time_ms
        if time_ms == self._contended_ms or (
            self._measured_delay_ms() and time_ms < self._contended_ms + BACKLOG_MS_MAX
        ):
            while self._delays and self._delays[-1][1] <= delay_ms:
                self._delays.pop()
            self._delays.append((time_ms, delay_ms))

    def _measured_delay_ms(self) -> int:
        while self._delays and self._delays[0][0] + DELAY_MEMORY_MS < steady_ms():
            self._delays.popleft()
        return self._delays[0][1] if self._delays else 0

    def _is_contended(self) -> bool:
        return self._late_count >= CONTENDED or _is_full_within(self._frequent_ms, FREQUENT_WITHIN_MS)

    def _is_measured(self, asked_ms: int | None) -> bool:
        """Return whether the proxies' delay is known: from several recent calls, or from one since a question."""
        has_newer_probe = asked_ms is not None and bool(self._probes_ms) and self._probes_ms[-1] > asked_ms
        return has_newer_probe or _is_full_within(self._probes_ms, PROBES_WITHIN_MS)

    def _backlog(self, asked_ms: int | None = None) -> _Backlog:
        """Return the estimate that applies: under constant load, that of all pauses would grow without limit."""
        is_measured = self._is_contended() and self._is_measured(asked_ms)
        return self._stalls if is_measured else self._pauses

    def reason_not_to_deny(self, asked_ms: int | None = None) -> Impairment | None:
        """Return why proxies may have sent calls that this node will learn of too late or never, or None.

        asked_ms: when the question arrived that is to be answered, if any.
        """
        time_ms = steady_ms()
        if any(KEEP_ALIVE_MS < time_ms - last_ms < REMOVED_MS for last_ms in self._keep_alives_ms.values()):
            return Impairment.SILENT_PROXY
        if time_ms < self._lost_ms + LOST_MS:
            return Impairment.LOST_ANNOUNCEMENTS
        is_unmeasured = self._late_count >= SATURATED and not self._is_measured(asked_ms)
        if is_unmeasured or max(self._backlog(asked_ms).left_ms(), self.load_wait_ms()) > ANNOUNCE_DELAY_MS_MAX:
            return Impairment.OVERLOADED
        return None

    def impairment(self) -> Impairment | None:
        """Return why calls are denied late or not at all, or None."""
        is_slow = max(self.backlog_ms(), self.load_wait_ms()) >= CONTENDED_WAIT_MS
        reason = self.reason_not_to_deny()
        if reason is None and steady_ms() < self._gave_up_ms + NEAR_MS:
            return Impairment.OVERLOADED
        return reason or (Impairment.SLOW if is_slow else None)

    def backlog_ms(self) -> int:
        """Return how long proxies may still need to announce the calls that they sent during pauses."""
        return self._backlog().left_ms()

    def load_wait_ms(self) -> int:
        """Return how long proxies may need to announce a call at the present load."""
        estimate_ms = 0
        if self._is_contended():
            estimate_ms = CONTENDED_WAIT_MS
        elif self._late_count:
            estimate_ms = BUSY_WAIT_MS + (CONTENDED_WAIT_MS - BUSY_WAIT_MS) * (self._late_count - 1) // CONTENDED
        return estimate_ms + DELAY_FACTOR * self._measured_delay_ms()

    async def wait_for_announcements(self) -> bool:
        """Wait until proxies have announced all calls that they have sent by now; return False if that is uncertain."""
        began_ms = steady_ms()
        await self.wait_for_requests()
        drained_ms = steady_ms() - began_ms
        before = {backlog: (backlog.left_ms(), backlog.paused_ms) for backlog in (self._pauses, self._stalls)}
        while await self._may_deny(began_ms):
            backlog = self._backlog(began_ms)
            backlog_ms = before[backlog][0]
            paused_ms = backlog.paused_ms - before[backlog][1]
            backlog_ms += drained_ms if backlog_ms else 0
            wait_ms = max(backlog_ms + BACKLOG_FACTOR * paused_ms, self.load_wait_ms() + paused_ms)
            left_ms = began_ms + wait_ms - steady_ms()
            if left_ms <= 0:
                return True
            if wait_ms > ANNOUNCE_DELAY_MS_MAX:
                self._gave_up_ms = steady_ms()
                break
            await asyncio.sleep(left_ms / 1000)
            await self.wait_for_requests()
        return False

    async def _may_deny(self, asked_ms: int) -> bool:
        """Return whether calls may be denied. After a lull, a busy node waits for a call that shows the delay."""
        if self.reason_not_to_deny(asked_ms) is Impairment.OVERLOADED and self._is_contended():
            while not self._is_measured(asked_ms):
                if steady_ms() >= asked_ms + ANNOUNCE_DELAY_MS_MAX:
                    return False
                await asyncio.sleep(PROBE_POLL_S)
                await self.wait_for_requests()
        return self.reason_not_to_deny(asked_ms) is None

    def add_keep_alive(self, name: str) -> None:
        """Record that the proxy with this name has sent a keep-alive."""
        if name in self._keep_alives_ms or len(self._keep_alives_ms) < NAMES_MAX:
            self._keep_alives_ms[name] = steady_ms()

    # -- requests in sockets -------------------------------------------------------------------------------------------

    async def wait_for_requests(self) -> None:
        """Wait until all requests that are in the sockets now have been processed."""
        connections = BACKLOG_MAX
        rounds = ROUNDS + (API_BACKLOG_MAX if self.is_api_used() else 0)
        while rounds:
            # The event loop accepts one connection in each of its rounds.
            if connections and self._sockets is not None and self._sockets.poll(0):
                connections -= 1
            else:
                connections = 0
                rounds = rounds - 1
            await asyncio.sleep(0)
