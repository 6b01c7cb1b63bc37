"""A key never seals two blocks for one slot, whenever it seals early and whatever its disk has after a start."""

from collections.abc import Iterator
from typing import NamedTuple

import pytest

from consensus import restart_guard
from consensus.restart_guard import ChainStatus, PeerReport, RestartGuard, SigningStatus
from consensus.votes import VoteGuard, VotingSet
from ledger.state_entries import Producer
from tests.model.checker import explore

LAST_SLOT = 6
EPOCH_SLOTS = 100
VOTERS = VotingSet(0, tuple(Producer(f"m{number}", bytes([number]), bytes([number])) for number in range(4)))
OWN = VOTERS.producers[0].key_id


class Key(NamedTuple):
    """A key and its node. Peers never report one of its blocks: all may still be on their way."""

    slot: int = 0
    start_slot: int = 0
    status_at_start: SigningStatus = SigningStatus.NEW
    has_reports: bool = False
    next_slot: int = 0
    sealed: tuple[int, ...] = ()


class RestartModel:
    """Every slot belongs to the key. It seals for the current slot or the next, and may restart at any moment."""

    def initial(self) -> list[Key]:
        return [Key()]

    def successors(self, key: Key) -> Iterator[tuple[str, Key]]:
        if key.slot < LAST_SLOT:
            yield "a slot passes", key._replace(slot=key.slot + 1)
        yield "a quorum reports", key._replace(has_reports=True)
        started = key._replace(start_slot=key.slot, has_reports=False)
        yield "start with a new disk", started._replace(status_at_start=SigningStatus.NEW, next_slot=0)
        for next_slot in range(key.next_slot + 1):
            restored = started._replace(status_at_start=SigningStatus.AWAITING_REPORTS, next_slot=next_slot)
            yield f"start with a guard from slot {next_slot}", restored
        for slot in (key.slot, key.slot + 1):
            if slot >= key.next_slot and self._restart_guard(key).may_seal(OWN, slot):
                next_slot = VoteGuard().after_seal(slot).next_slot
                yield f"seal {slot}", key._replace(next_slot=next_slot, sealed=tuple(sorted((*key.sealed, slot))))

    def canonical(self, key: Key) -> Key:
        return key

    def violation(self, key: Key) -> str | None:
        return "two blocks in one slot" if len(set(key.sealed)) < len(key.sealed) else None

    def _restart_guard(self, key: Key) -> RestartGuard:
        guard = RestartGuard(EPOCH_SLOTS)
        guard.add_key(OWN, key.status_at_start)
        guard.update_waits(ChainStatus(key.start_slot, 0, 0, 0, [VOTERS]))
        if key.has_reports:
            for peer in VOTERS.producers[1:]:
                guard.receive_report(peer.key_id, PeerReport(0, key.slot))
        guard.update_waits(ChainStatus(key.slot, 0, 0, 0, [VOTERS]))
        assert guard.may_vote(OWN) == key.has_reports
        return guard


def test_no_start_leads_to_two_blocks_in_one_slot() -> None:
    exploration = explore(RestartModel())
    assert exploration.violation is None
    assert exploration.states == 5_080


def test_skipping_only_the_slot_of_the_start_is_not_enough(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(restart_guard, "EARLY_SLOTS", 0)
    violation = explore(RestartModel()).violation
    assert violation is not None
    assert violation.what == "two blocks in one slot"
