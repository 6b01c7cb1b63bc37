"""Describes and logs whether this node may vote and seal.

Source: docs/operate/runbook.md, "A node does not sign".
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from typing import Annotated, Any, Final

from consensus.engine import Engine
from consensus.restart_guard import EARLY_SLOTS, SigningStatus, SigningWait
from ledger.state.transition import block_time_ms
from ledgerd.base.runtime.clock import STEP_GUARD, format_time
from ledgerd.base.runtime.repeated_log_events import Reminder
from ledgerd.base.schemas.types import choices
from ledgerd.node.core.monitoring.clock_skew import FAR_MS, ClockMonitor, median_skew

CLOCK_OFF: Final = "clock-off"
STATES: Final = (*(status.value for status in SigningStatus), CLOCK_OFF)
"""Values of ``SigningPermission.state``, in API, commands, metrics and docs."""

_REASONS: Final = {
    SigningStatus.AWAITING_REPORTS: "the node has just started and has not voted yet",
    SigningStatus.NEW: "the key has not been used with this data directory before",
    SigningStatus.RECORD_LOST: "this data directory has no record of the votes cast with the node key",
    SigningStatus.RECORD_OUTDATED: (
        "the node key has signatures that this data directory has no record of, which indicates a "
        "restored backup or a second node using the key"
    ),
}


@dataclass(frozen=True, slots=True)
class SigningPermission:
    """Whether a node may vote and seal, and the reason if it may not.

    Attributes:
        state: ``clear``: the node votes and seals blocks. ``asking``: before it votes, it waits until
            peers report which of its signatures they have seen. ``new``, ``lost``, ``old``: its stored record of its
            own votes is new, missing or outdated, so it neither votes nor seals. ``clock-off``: it votes, but does not
            seal, because its clock is wrong. With ``until_ms``, its clock was ahead when it sealed a block, and it
            cannot seal another before that time.
        reason: why it does not sign, or empty.
        waits_for: what must happen first, or empty.
        until_ms: when the wait ends at the latest; null if unknown.
    """

    state: Annotated[str, choices(*STATES)]
    reason: str = ""
    waits_for: str = ""
    until_ms: int | None = None


def describe_signing(engine: Engine, wait: SigningWait, *, is_clock_off: bool) -> SigningPermission:
    """Return whether the node may sign, and if not, the reason in words for users."""
    if wait.status is SigningStatus.ALLOWED:
        if not is_clock_off:
            return SigningPermission(SigningStatus.ALLOWED.value)
        allowed_ms = engine.genesis.parameters.slot_ms // 4
        what = f"its clock to be within {allowed_ms} ms of its peers'"
        return SigningPermission(
            CLOCK_OFF, "the node's clock is off by more than half a slot, so it is not sealing blocks", what
        )
    until_ms = None if wait.until_slot is None else block_time_ms(engine.genesis, wait.until_slot)
    parts = []
    if wait.reports:
        some = "1 more producer" if wait.reports == 1 else f"{wait.reports} more producers"
        parts.append(f"{some} to report which of this node's signatures they have seen")
    if wait.height:
        parts.append(f"block {wait.height}, which its peers have finalised")
    end = f"slot {wait.until_slot}"
    if wait.final_slot is not None:
        parts.append(f"a block sealed after slot {wait.final_slot} to be final, or {end}")
    elif until_ms is not None and wait.status is not SigningStatus.NEW:
        parts.append(end)
    return SigningPermission(wait.status.value, _REASONS[wait.status], ", and ".join(parts), until_ms)


class SigningMonitor:
    """Checks this machine's clock, and logs whether the node may vote and seal.

    It logs this after every change, and every minute while the node may not.

    skews_ms: returns by how much the clocks of peers are ahead. log: has the methods ``warning`` and ``info``.
    """

    def __init__(self, engine: Engine, skews_ms: Callable[[], Sequence[int]], log: Any) -> None:
        self._engine = engine
        self._skews_ms = skews_ms
        self._clock = ClockMonitor(engine.genesis.parameters.slot_ms, log)
        self._log = log
        self._logged_state: str | None = None
        self._reminder = Reminder()

    def permission(self, *, now_ms: int) -> SigningPermission:
        """Return whether the node may sign now."""
        engine = self._engine
        wait = engine.signing.longest_wait(engine.slot_at(now_ms))
        permission = describe_signing(engine, wait, is_clock_off=self._clock.is_off)
        is_voting = wait.status is SigningStatus.ALLOWED
        if (until_ms := self.locked_until_ms(now_ms=now_ms)) is not None:
            date = format_time(until_ms)
            reason = f"the node's guard lies in the future, so it cannot seal a block before {date}"
            if is_voting:
                return SigningPermission(CLOCK_OFF, reason, "that time", until_ms)
            return replace(permission, reason=f"{permission.reason}; {reason}")
        if is_voting and self._is_held:
            reason = "the clock has jumped far ahead, so the node is not sealing blocks"
            return SigningPermission(CLOCK_OFF, reason, "the clock to be corrected or confirmed")
        if permission.state == SigningStatus.ALLOWED.value and self._is_stopped_by_skew(now_ms):
            reason = "the node's clock is far from its peers' clocks, so it is not sealing blocks"
            return SigningPermission(CLOCK_OFF, reason, "the clocks to agree")
        return permission

    def locked_until_ms(self, *, now_ms: int) -> int | None:
        """Return the time before which the node cannot seal, because its guard lies in the future; otherwise None."""
        # If the peers' clocks have reached that time, the guard is right, and this clock is behind.
        present_ms = now_ms + max(median_skew(self._skews_ms()) or 0, 0)
        return self._guard_ms if self._is_guard_after(present_ms) else None

    @property
    def _guard_ms(self) -> int:
        """The start of the first slot in which the guard allows a block."""
        return block_time_ms(self._engine.genesis, self._engine.guard.next_slot)

    def _is_guard_after(self, time_ms: int) -> bool:
        # A block moves the guard to the slot after its own, and a chain may not have begun yet.
        has_sealed = self._engine.guard.next_slot > 0
        usual_ms = (EARLY_SLOTS + 1) * self._engine.genesis.parameters.slot_ms
        return has_sealed and self._guard_ms > time_ms + usual_ms + FAR_MS

    def _is_stopped_by_skew(self, now_ms: int) -> bool:
        """Return whether the node cannot seal because of a large skew, even if it is unknown whose clock is wrong."""
        # Without a skew, the peers are merely away.
        if abs(median_skew(self._skews_ms()) or 0) <= FAR_MS:
            return False
        return self._is_guard_after(now_ms) or not self._engine.signing.is_time_confirmed(self._engine.slot_at(now_ms))

    @property
    def _is_held(self) -> bool:
        """Whether the clock has made a far step, and no other voter can tell which time is right."""
        return STEP_GUARD.is_holding and self._engine.signing.is_sole_voter

    @property
    def is_quiet(self) -> bool:
        """Whether ``check`` has nothing to report or to time until a peer sends its clock."""
        return self._clock.is_in_sync(self._skews_ms())

    def check(self, *, now_ms: int) -> None:
        """If the next check is due, compare this machine's clock with the peers', and log whether the node may sign."""
        if self._clock.is_due(now_ms=now_ms):
            self._clock.check(self._skews_ms(), now_ms=now_ms)
            self._log_state(self.permission(now_ms=now_ms), now_ms)
        self._engine.signing.restart_guard.is_clock_off = self._clock.is_off or self._is_held

    def _log_state(self, signing: SigningPermission, now_ms: int) -> None:
        if not self._engine.ids_of_own_keys:
            # An observer does not sign at all.
            return
        is_changed = signing.state != self._logged_state
        if is_changed:
            self._logged_state = signing.state
            self._reminder = Reminder()
        elif signing.state == SigningStatus.ALLOWED.value:
            return
        if not self._reminder.is_due(now_ms):
            return
        if signing.state == SigningStatus.ALLOWED.value:
            self._log.info("signing allowed")
        elif signing.state in {SigningStatus.AWAITING_REPORTS.value, SigningStatus.NEW.value} and is_changed:
            # This is normal after every start.
            self._log.info("signing postponed", waits_for=signing.waits_for)
        else:
            what = "sealing suspended" if signing.state == CLOCK_OFF else "signing suspended"
            self._log.warning(what, state=signing.state, reason=signing.reason, waits_for=signing.waits_for)
