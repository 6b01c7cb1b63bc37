"""Remembers each change of the trunks that may concern recorded calls, until none of these needs a decision.

A change only narrows down which calls to compare with the present trunks. It is found by comparing the router's trunks
with those that it had before, so it does not matter whether a command, a page or an editor made it.

Source: docs/operate/trunks.md, "Correct earlier calls".
"""

import threading
from collections import Counter
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Final, NamedTuple

import msgspec
from msgspec.structs import replace

from ledger.errors import StoreDamaged, StoreError
from ledgerd.agent.call_counts import OWN, CallCount
from ledgerd.base.runtime.clock import now_ms
from ledgerd.carrier.mediation.routed_calls.recent_deliveries import RECENT_MS
from ledgerd.carrier.mediation.routed_calls.table import KEEP_MS, RoutingTable
from ledgerd.carrier.mediation.router.router import Router
from ledgerd.cdr.trunks.assigned import IMPORTED
from ledgerd.cdr.trunks.declarations import TrunkRule
from ledgerd.cdr.trunks.overlaps import TrunkOutline, subtract
from ledgerd.cdr.trunks.past_use import TrunkUse, find_most_use, is_unused
from ledgerd.cdr.trunks.specificity import most_specific
from ledgerd.records.vault.vault import Vault

_ASSOCIATED_DATA: Final = b"trunk changes"
_HASH_BYTES: Final = 8


class UnstoredCalls(NamedTuple):
    """The most calls of a day in UTC that a partner may lack, because they counted as the carrier's own."""

    partner: str
    """Empty if it may be any, because the former trunks are unknown."""
    day: int
    calls: int
    seconds: int


class Takeover(NamedTuple):
    """A partner's trunk may have taken calls from that of another partner, or from the carrier's own."""

    former_partner: str
    partner: str
    from_ms: int
    until_ms: int
    is_likely: bool
    """Whether past CDRs may have matched both trunks."""


class Alteration(NamedTuple):
    """Some of the calls on a trunk may be billed differently."""

    partner: str
    """Whose trunk it was; it may be the carrier's own."""
    from_ms: int
    until_ms: int
    alters_numbers: bool
    """Whether the number at their other side may change too."""


class TrunkChange(msgspec.Struct, frozen=True, kw_only=True):
    """Which calls a change may concern."""

    time_ms: int
    from_ms: int
    until_ms: int
    partners: frozenset[str] | None = None
    """Whose records to compare; None for all."""
    trunks: frozenset[str] | None = None
    """The hashed names of the trunks that may have gained calls. None if the former trunks are unknown, as after an
    upgrade; only open periods are compared then."""
    former_trunks: frozenset[str] = frozenset()
    """The same for those that may have lost some."""
    owners: frozenset[str] | None = None
    """The partners of both kinds of trunk. Only they can gain or lose a call. None if they are unknown."""
    unstored: tuple[UnstoredCalls, ...] = ()
    lost: tuple[TrunkOutline, ...] = ()
    """The partners' trunks that were edited or removed, as they were."""
    takeovers: frozenset[Takeover] = frozenset()
    alters_own_side: bool = False
    """Whether one of the carrier's own trunks got a partner, or reads numbers differently."""
    alterations: frozenset[Alteration] = frozenset()
    """With ``takeovers``, for the calls that cannot be compared one by one."""
    gained: frozenset[str] | None = None
    """Those of ``trunks`` that are new or edited. The others can gain only the calls of ``lost``. None if that does not
    hold, because an own trunk was lost too, or if the stored change lacks it."""

    def __hash__(self) -> int:
        """Hash only its time, because outlines have no hash."""
        return hash(self.time_ms)

    def may_concern(self, partner: str, setup_ms: int) -> bool:
        """Return whether a record has to be compared."""
        return self.from_ms <= setup_ms < self.until_ms and (self.partners is None or partner in self.partners)


def owners_of(changes: Sequence[TrunkChange]) -> frozenset[str] | None:
    """Return the partners whose trunks some changes concern; None if that is unknown."""
    known = [change.owners for change in changes if change.owners is not None]
    return frozenset[str]().union(*known) if len(known) == len(changes) else None


class TrunkState(msgspec.Struct, frozen=True):
    """The trunks as they are and as they were, and the changes that are open."""

    present: list[TrunkOutline]
    removed: list[TrunkOutline] = []
    """Their calls stay where they are, but a later trunk may claim them."""
    changes: list[TrunkChange] = []
    known_from_ms: int = 0
    """A call that was set up earlier may have been routed by a trunk that is neither present nor among the removed."""
    unused: dict[int, frozenset[str]] = {}
    """By the time of a change, the digests of those of its trunks that no earlier call can match."""
    corrected_routes: int = 0
    """Counts the times that stored routes were corrected while a change was open."""


class _Versions(NamedTuple):
    """The trunks before and after a change."""

    former: Sequence[TrunkOutline]
    present: Sequence[TrunkOutline]
    rule_of: Mapping[str, TrunkRule]
    """The present ones by their digests."""
    imported: Collection[str]
    """The hashed names of those that imports have declared for their own rows."""


def hash_name(vault: Vault, name: str) -> str:
    """Return a keyed hash, because the name of an assigned trunk may be personal data. vault: the router's."""
    return vault.content_hash(b"trunk name/" + name.encode())[:_HASH_BYTES].hex()


class TrunkChanges:
    """The changes in the router's vault. Methods block, and raise StoreError."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._router: Router | None = None
        self._table: RoutingTable | None = None
        self._state: TrunkState | None = None

    def is_current(self, router: Router) -> bool:
        """Return whether ``note_between_steps`` has nothing to do. This does not block."""
        state = self._state
        is_noted = router is self._router and router.table is self._table
        return is_noted and state is not None and all(change.time_ms in state.unused for change in state.changes)

    def note(self, router: Router) -> TrunkState:
        """Note any change of the router's trunks, and return the state."""
        with self._lock:
            if router is not self._router:
                self._state = _read_state(router.vault)
                self._router = router
                self._table = None
            if (table := router.table) is not self._table:
                state = _advance(self._state, router, table)
                if state != self._state:
                    # On a full disk, the next start finds the same change.
                    with suppress(StoreError):
                        _write_state(router, state)
                self._state = state
                self._table = table
            assert self._state is not None
            return self._state

    def note_between_steps(self, router: Router) -> None:
        """Note any change, and which of its trunks are unused. Only between steps are all routed calls counted."""
        self.note(router)
        with self._lock:
            assert self._state is not None
            assert self._table is not None
            state = self._state
            if new := [change for change in state.changes if change.time_ms not in state.unused]:
                digests = _find_unused(new, state.present, self._table, router)
                self._state = replace(state, unused=state.unused | {change.time_ms: digests for change in new})
                _write_state(router, self._state)

    def note_corrected_routes(self, router: Router) -> None:
        """Note that stored routes were corrected, which outdates the comparison."""
        self.note(router)
        with self._lock:
            assert self._state is not None
            if self._state.changes:
                self._state = replace(self._state, corrected_routes=self._state.corrected_routes + 1)
                _write_state(router, self._state)

    def finish(self, changes: Collection[TrunkChange], router: Router) -> None:
        """Forget changes whose calls need no decision any more."""
        self.note(router)
        with self._lock:
            assert self._state is not None
            remaining = [change for change in self._state.changes if change not in changes]
            times_ms = {change.time_ms for change in remaining}
            unused = {time_ms: digests for time_ms, digests in self._state.unused.items() if time_ms in times_ms}
            state = replace(self._state, changes=remaining, unused=unused)
            _write_state(router, state)
            self._state = state


def _find_unused(
    changes: Sequence[TrunkChange], present: Sequence[TrunkOutline], table: RoutingTable, router: Router
) -> frozenset[str]:
    """Return the digests of the changed trunks that no call so far can match. present: the outlines of ``table``."""
    uses = router.trunk_uses()
    # A step that a crash has interrupted may have delivered calls, which are counted only when it is repeated.
    if router.store.earlier.interrupted.has_any_since(max((use.last_ms for use in uses), default=0)):
        return frozenset()
    names = {name for change in changes for name in change.trunks or ()}
    trunks = zip(present, table.references.matcher.rules, strict=True)
    return frozenset(trunk.digest for trunk, rule in trunks if trunk.name in names and is_unused(rule, uses))


def _read_state(vault: Vault) -> TrunkState | None:
    with vault.read_connection() as db:
        row = db.execute("SELECT state FROM trunk_change").fetchone()
    try:
        return (
            msgspec.json.decode(vault.decrypt_with_member_secret(row[0], _ASSOCIATED_DATA), type=TrunkState)
            if row
            else None
        )
    except StoreDamaged:
        return None


def _write_state(router: Router, state: TrunkState) -> None:
    encrypted = router.vault.encrypt_with_member_secret(msgspec.json.encode(state), _ASSOCIATED_DATA)
    with router.vault.transaction() as db:
        db.execute("INSERT OR REPLACE INTO trunk_change (rowid, state) VALUES (1, ?)", (encrypted,))
        if not state.changes:
            db.execute("DELETE FROM compared_slot")
    router.store.copies.save()


def _advance(state: TrunkState | None, router: Router, table: RoutingTable) -> TrunkState:
    """Return the state with the trunks of a table."""
    time_ms = now_ms()
    vault = router.vault
    rules = table.references.matcher.rules
    present = [TrunkOutline.of(rule, partial(hash_name, vault)) for rule in rules]
    if state is not None and present == state.present:
        return state
    # A vault that replaces a lost one may not have routed any call itself.
    if not (router.store.held.has_routed() or router.store.earlier.vaults.unread or (state and router.trunk_uses())):
        return TrunkState(present)
    # The platform's clock may be ahead.
    until_ms = time_ms + RECENT_MS
    if state is None:
        own = router.store.past_counts.read(0, OWN) if table.owners - {table.carrier} else []
        unstored = tuple(UnstoredCalls("", count.day, count.calls, count.seconds) for count in own if count.calls > 0)
        unknown = TrunkChange(time_ms=time_ms, from_ms=0, until_ms=until_ms, unstored=unstored)
        return TrunkState(present, changes=[unknown], known_from_ms=until_ms)
    lost = list(subtract(state.present, present, until_ms))
    gained = list(subtract(present, state.present, until_ms))
    # An import declares such a trunk for its own rows, before it delivers them.
    imported = {hash_name(vault, rule.name) for rule in rules if rule.name.startswith(f"{IMPORTED}_")}
    just_imported = imported - {old.name for old in (*state.present, *state.removed)}
    gained = [new for new in gained if new.name not in just_imported]
    pairs = [(old, new) for new in gained for old in (*state.present, *state.removed) if old.overlaps(new)]
    pairs += [(old, new) for old in lost for new in present if old.overlaps(new)]
    facing = [(old, new) for new in gained for old in (*state.present, *state.removed) if new.may_face(old)]
    rule_of = {outline.digest: rule for outline, rule in zip(present, rules, strict=True)}
    versions = _Versions(state.present, present, rule_of, imported)
    change = _describe(pairs, lost, versions, router, facing=facing, time_ms=time_ms)
    if change and len(change.lost) == len(lost):
        change = replace(change, gained=frozenset(new.name for new in gained) & (change.trunks or frozenset()))
    removed = [*state.removed, *(old.without_personal_data() for old in lost)]
    forgotten_ms = [old.until_ms for old in removed if old.until_ms <= time_ms - KEEP_MS]
    # A vault that has lost calls may also have lost the trunks that they were routed by.
    gaps_ms = [use.last_ms for use in router.trunk_uses() if not use.field]
    return replace(
        state,
        present=present,
        removed=[old for old in removed if old.until_ms > time_ms - KEEP_MS],
        changes=[*state.changes, *([change] if change else [])],
        known_from_ms=max([state.known_from_ms, *forgotten_ms, *gaps_ms]),
        # An earlier change may have the same time.
        unused={noted_ms: digests for noted_ms, digests in state.unused.items() if noted_ms != time_ms},
    )


def _describe(
    pairs: Sequence[tuple[TrunkOutline, TrunkOutline]],
    lost: Sequence[TrunkOutline],
    versions: _Versions,
    router: Router,
    *,
    facing: Sequence[tuple[TrunkOutline, TrunkOutline]],
    time_ms: int,
) -> TrunkChange | None:
    """Return a change; None if it concerns no recorded call.

    pairs: each former trunk with a present one that may have taken over some of its calls.
    facing: each with a new one that may be at the other side of its calls, which had no trunk there.
    """
    carrier = router.table.carrier
    won = [(old, new) for old, new in pairs if _may_win(new, old, versions.rule_of, carrier)]
    facing = [(old, new) for old, new in facing if new.partner != carrier]
    pairs = [*pairs, *((old, new) for old, new in facing if not old.overlaps(new))]
    lost_by_partners = tuple(old for old in lost if old.partner != carrier)
    spans = [*(_common_span(old, new) for old, new in pairs), *((o.since_ms, o.until_ms) for o in lost_by_partners)]
    if not spans:
        return None
    former = [*(old for old, _ in pairs), *lost_by_partners]
    # An own trunk has no records, and a trunk's number format may also decide the number at a call's other side.
    concerns_all = any((old.partner == carrier != new.partner) or not old.reads_numbers_like(new) for old, new in pairs)
    uses = router.trunk_uses()
    taken = [(old, new) for old, new in won if not _compete_as_before(old, new, versions, carrier)]
    completed = [(old, new) for old, new in facing if not _compete_as_before(old, new, versions, carrier)]
    taken_own = [
        (old, new)
        for old, new in pairs
        if old.partner == carrier != new.partner and not _compete_as_before(old, new, versions, carrier)
    ]
    return TrunkChange(
        time_ms=time_ms,
        from_ms=min(from_ms for from_ms, _ in spans),
        until_ms=max(until_ms for _, until_ms in spans),
        partners=None if concerns_all else frozenset(old.partner for old in former),
        trunks=frozenset(new.name for _, new in pairs),
        former_trunks=frozenset(old.name for old in former),
        owners=frozenset(trunk.partner for trunk in (*former, *(new for _, new in pairs))),
        unstored=tuple(_find_unstored(taken_own, uses, router)),
        lost=lost_by_partners,
        takeovers=frozenset(
            Takeover(old.partner, new.partner, *_common_span(old, new), is_likely=bool(find_most_use((old, new), uses)))
            for old, new in (*taken, *completed)
            if new.partner not in {old.partner, carrier}
        ),
        alterations=frozenset(_find_alterations(taken, lost_by_partners, versions.present, uses)),
        alters_own_side=any(
            old.partner == carrier
            and old.shares_condition(new)
            and (new.partner != carrier or not old.reads_numbers_like(new))
            for old, new in won
        ),
    )


def _common_span(old: TrunkOutline, new: TrunkOutline) -> tuple[int, int]:
    return max(old.since_ms, new.since_ms), min(old.until_ms, new.until_ms)


def _may_win(new: TrunkOutline, old: TrunkOutline, rule_of: Mapping[str, TrunkRule], carrier: str) -> bool:
    """Return False if a former trunk is still in use, and keeps the calls that also match a present one."""
    rule = rule_of[new.digest]
    former = rule_of.get(old.digest)
    if former is None or former.since_ms > old.since_ms or former.until_ms < old.until_ms:
        return True
    return rule in most_specific([former, rule], carrier)


def _compete_as_before(old: TrunkOutline, new: TrunkOutline, versions: _Versions, carrier: str) -> bool:
    """Return True only if no call passes from a former trunk to a present one, although it may match both."""
    span = _common_span(old, new)
    was_there = any(
        each.digest != old.digest
        and each.has_conditions_of(new)
        and each.direction in {"", new.direction}
        and (each.partner == carrier) == (new.partner == carrier)
        and each.spans(*span)
        for each in versions.former
    )
    if not was_there:
        return False
    is_narrower = old.covers(new) and not new.covers(old)
    is_own_address = old.partner == carrier and not (old.port or old.tech_prefix or old.leads)
    has_always_won = is_narrower or (is_own_address and new.addresses is None) or new.name in versions.imported
    return has_always_won or any(
        each.digest != new.digest
        and each.partner == old.partner
        and each.direction in {"", old.direction}
        and (each.has_conditions_of(old) or (each.covers(old) and not old.shares_condition(new)))
        and each.spans(*span)
        for each in versions.present
    )


def _find_alterations(
    taken: Sequence[tuple[TrunkOutline, TrunkOutline]],
    lost: Sequence[TrunkOutline],
    present: Sequence[TrunkOutline],
    uses: Sequence[TrunkUse],
) -> Iterator[Alteration]:
    """Yield the former trunks whose calls may get other terms, or no trunk at all."""
    for old, new in taken:
        is_opposite = len({old.direction, new.direction} - {""}) > 1
        if not (is_opposite or new.bills_like(old)) and find_most_use((old, new), uses):
            alters_numbers = old.shares_condition(new) and not old.reads_numbers_like(new)
            yield Alteration(old.partner, *_common_span(old, new), alters_numbers=alters_numbers)
    for old in lost:
        span = old.since_ms, old.until_ms
        successors = (new for new in present if new.covers(old) and new.direction in {"", old.direction})
        if not any(new.bills_like(old) and new.spans(*span) for new in successors) and find_most_use((old,), uses):
            yield Alteration(old.partner, *span, alters_numbers=False)


def _find_unstored(
    pairs: Sequence[tuple[TrunkOutline, TrunkOutline]], uses: Sequence[TrunkUse], router: Router
) -> Iterator[UnstoredCalls]:
    """Yield the calls without any partner that may have used an own trunk which is now a partner's."""
    counts = router.store.past_counts.read(0, OWN) if pairs else []
    most = Counter[tuple[str, CallCount]]()
    for old, new in pairs if counts else ():
        if (use := find_most_use((old, new), uses)) is not None:
            from_ms, until_ms = _common_span(old, new)
            for count in counts:
                if count.may_be_within(from_ms, min(until_ms, use.last_ms + 1)):
                    most[new.partner, count] += use.calls
    for (partner, count), limit in most.items():
        if (calls := min(count.calls, limit)) > 0:
            yield UnstoredCalls(partner, count.day, calls, count.seconds * calls // count.calls)
