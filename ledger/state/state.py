"""The state of a chain after a block: members, keys, candidates, delegations, producers and rules, under one root.

The record index is not part of the state, because it can be computed from the blocks.

Source: docs/spec/protocol.md, "State".
"""

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from types import MappingProxyType
from typing import Any, Final

from ledger.codec import ZERO32, Count, decode, encode
from ledger.crypto import hash_of, key_id_of
from ledger.errors import EncodingError, StoreDamaged
from ledger.genesis import Candidate, Genesis, Parameters, RuleSetPin, rule_set_id_of
from ledger.state.state_tree import StateTree
from ledger.state_entries import (
    ADDED_ENTRIES,
    EjectionEntry,
    EpochEntry,
    KeyEntry,
    KeyStatus,
    MemberEntry,
    ProducerSlotCountsEntry,
    ProposalEntry,
    ProtocolEntry,
    RetentionEntry,
    VotingEntry,
    WrittenRule,
    WrittenRulesEntry,
)
from ledger.storage.store import KeySpace

StateKey = tuple[str | bytes, ...]
"""The key of an entry: its kind, and what distinguishes it from others of that kind, as in ``("member", "alpha")``."""

_MAPS: Final[dict[str, tuple[str, Any]]] = {
    "member": ("members", MemberEntry),
    "key": ("keys", KeyEntry),
    "candidate": ("candidates", Candidate),
    "delegation": ("delegations", Count),
    "proposal": ("proposals", ProposalEntry),
    "struck": ("struck", EjectionEntry),
}
"""Kinds with many entries: the attribute of State that has them, and the type of an entry."""

_SINGLES: Final[dict[str, Any]] = {
    "parameters": Parameters,
    "rules": RuleSetPin,
    "epoch": EpochEntry,
    "turns": ProducerSlotCountsEntry,
    "voting": VotingEntry,
}
"""Kinds with only one entry, each with the type of this entry; State has an attribute with the name of the kind."""


@dataclass(frozen=True, slots=True)
class State:
    """The state of a chain after a block; immutable.

    Attributes:
        members: by member id.
        keys: by key id (20 bytes), revoked ones included.
        candidates: by member id.
        delegations: the weight given, by (member id, candidate id).
        proposals: open ones, by the id of the transaction that made them.
        struck: members with a proven fault, by member id.
        parameters: the parameters of the chain.
        rules: the rules in force.
        rule_set: the id of these rules.
        epoch: the producers of the current epoch.
        turns: how these producers have used their slots in this epoch so far.
        voting: the voting sets for the next block.
        added: entries of kinds that were added after version 1, by kind, then by the rest of their key.
        tree: all entries as a sparse Merkle tree; its root is the header's ``state_root``.
    """

    members: Mapping[str, MemberEntry]
    keys: Mapping[bytes, KeyEntry]
    candidates: Mapping[str, Candidate]
    delegations: Mapping[tuple[str, str], int]
    proposals: Mapping[bytes, ProposalEntry]
    struck: Mapping[str, EjectionEntry]
    parameters: Parameters
    rules: RuleSetPin
    rule_set: bytes
    epoch: EpochEntry
    turns: ProducerSlotCountsEntry
    voting: VotingEntry
    added: Mapping[str, Mapping[Any, Any]]
    tree: StateTree

    def entries_of(self, kind: str) -> Mapping[Any, Any]:
        """Return the entries of a kind added after version 1, by key without the kind (``()`` for a single entry)."""
        return self.added.get(kind, _NO_ENTRIES)

    @property
    def protocol(self) -> ProtocolEntry:
        """Return the version of the protocol, and how many decisions took effect."""
        entry: ProtocolEntry = self.entries_of("protocol").get((), _AS_FOUNDED)
        return entry

    @property
    def written(self) -> Sequence[WrittenRule]:
        """Return the rules written by members that are in force."""
        entry: WrittenRulesEntry | None = self.entries_of("written").get(())
        return entry.rules if entry is not None else ()

    @property
    def horizon(self) -> RetentionEntry | None:
        """Return the entry about the retention cutoff; None in version 1."""
        entry: RetentionEntry | None = self.entries_of("horizon").get(())
        return entry

    def key_with_role(self, key_id: bytes, role: int) -> KeyEntry | None:
        """Return the entry of a key if the key is active, belongs to a member, and has ``role``; else None."""
        key = self.keys.get(key_id)
        if key is None or key.standing is not KeyStatus.ACTIVE or not key.roles & role:
            return None
        return key if key.member_id in self.members else None

    def changed(self, changes: Mapping[StateKey, Any]) -> State:
        """Return the state after changes: the new value of each entry, None to remove it."""
        held: dict[str, Any] = {}
        added: dict[str, dict[Any, Any]] = {}
        leaves: dict[bytes, bytes | None] = {}
        for key, value in changes.items():
            kind = str(key[0])
            if kind in _MAPS:
                name = _MAPS[kind][0]
                if name not in held:
                    held[name] = _copy(getattr(self, name))
                _put(held[name], key, value)
            elif kind in ADDED_ENTRIES:
                if kind not in added:
                    added[kind] = _copy(self.entries_of(kind))
                _put(added[kind], key, value)
            else:
                held[kind] = value
            leaves[state_path(*key)] = None if value is None else encode(value)
        fields: dict[str, Any] = {name: MappingProxyType(v) if isinstance(v, dict) else v for name, v in held.items()}
        if added:
            kept = {**self.added, **{kind: MappingProxyType(entries) for kind, entries in added.items()}}
            fields["added"] = MappingProxyType({kind: entries for kind, entries in kept.items() if entries})
        state = replace(self, tree=self.tree.changed(leaves), **fields)
        if "rules" in fields or "written" in added:
            state = replace(state, rule_set=rule_set_id_of(state.rules, state.written))
        return state


_NO_ENTRIES: Final[Mapping[Any, Any]] = MappingProxyType({})
_AS_FOUNDED: Final = ProtocolEntry(1, 0, 0)
_UNSET: Any = None
EMPTY_STATE: Final = State(
    members=MappingProxyType({}),
    keys=MappingProxyType({}),
    candidates=MappingProxyType({}),
    delegations=MappingProxyType({}),
    proposals=MappingProxyType({}),
    struck=MappingProxyType({}),
    parameters=_UNSET,
    rules=_UNSET,
    rule_set=b"",
    epoch=EpochEntry(0, ZERO32, []),
    turns=ProducerSlotCountsEntry([]),
    voting=VotingEntry(0, [], None),
    added=_NO_ENTRIES,
    tree=StateTree.empty(),
)
"""The state without entries; parameters and rules are set before they are read."""


def _key_without_kind(key: StateKey) -> Any:
    """Return the key of an entry without its kind, as in the mappings of State."""
    return key[1] if len(key) == 2 else key[1:]


def _copy(entries: Mapping[Any, Any]) -> dict[Any, Any]:
    """Return the entries as a new dict; for a read-only view, ``copy`` is a hundred times faster than ``dict``."""
    return entries.copy() if isinstance(entries, MappingProxyType) else dict(entries)


def _put(entries: dict[Any, Any], key: StateKey, value: Any) -> None:
    """Set an entry in the mapping of its kind, or remove it."""
    if value is None:
        entries.pop(_key_without_kind(key), None)
    else:
        entries[_key_without_kind(key)] = value


def state_path(*key: str | bytes) -> bytes:
    """Return the 32-byte path of a state entry in the tree: ``H("state", key)``."""
    return hash_of("state", key)


def entry_type(key: StateKey) -> Any:
    """Return the type of the entry under ``key``. Raises KeyError for an unknown kind."""
    kind = str(key[0])
    if kind in _MAPS:
        return _MAPS[kind][1]
    return ADDED_ENTRIES[kind] if kind in ADDED_ENTRIES else _SINGLES[kind]


def genesis_state(genesis: Genesis) -> State:
    """Return the state that follows from the genesis file, before the first election."""
    changes: dict[StateKey, Any] = {("parameters",): genesis.parameters, ("rules",): genesis.rules}
    if genesis.version > 1:
        changes["protocol",] = ProtocolEntry(genesis.version, 0, 0)
    for member in genesis.members:
        changes["member", member.member_id] = MemberEntry(member.weight)
        for key in member.keys:
            entry = KeyEntry(member.member_id, key.public_key, key.roles, KeyStatus.ACTIVE)
            changes["key", key_id_of(key.public_key)] = entry
        if member.candidate:
            changes["candidate", member.member_id] = member.candidate
    for part in genesis.delegations:
        changes["delegation", part.member_id, part.candidate_id] = part.weight
    return EMPTY_STATE.changed(changes)


# -- rows ----------------------------------------------------------------------------------------------------------


def state_changes(old: State, new: State, kinds: Collection[str] | None = None) -> dict[StateKey, Any]:
    """Return the entries of ``new`` that differ from ``old``, by key; None for removed ones.

    kinds: compare only these; None: all.
    """
    changes: dict[StateKey, Any] = {}
    maps = [(kind, getattr(old, name), getattr(new, name)) for kind, (name, _) in _MAPS.items()]
    maps += [(kind, old.entries_of(kind), new.entries_of(kind)) for kind in ADDED_ENTRIES]
    for kind, before, after in maps:
        if before is after or (kinds is not None and kind not in kinds):
            continue
        # Most entries are the same object in both states, and identity is cheaper to test than equality.
        others = [inner for inner, value in after.items() if before.get(inner) is not value]
        more = sum(inner not in before for inner in others)
        if len(before) + more != len(after):
            changes |= {_state_key(kind, inner): None for inner in before.keys() - after.keys()}
        changes |= {_state_key(kind, inner): after[inner] for inner in others if before.get(inner) != after[inner]}
    for kind in _SINGLES:
        if (kinds is None or kind in kinds) and getattr(old, kind) != getattr(new, kind):
            changes[kind,] = getattr(new, kind)
    return changes


def changed_entry_rows(changes: Mapping[StateKey, Any]) -> list[tuple[bytes, bytes | None]]:
    """Return the rows to write for changed entries; a row without a value deletes the entry."""
    return [(KeySpace.STATE.value + encode(k), None if v is None else encode(v)) for k, v in changes.items()]


def changes_from_rows(rows: Iterable[tuple[bytes, bytes | None]]) -> dict[StateKey, Any]:
    """Return the changed entries in rows that ``changed_entry_rows`` made.

    Raises EncodingError, KeyError, IndexError or TypeError for damaged rows.
    """
    changes: dict[StateKey, Any] = {}
    for row, value in rows:
        key = tuple(decode(row[1:], list[Any]))
        changes[key] = None if value is None else decode(value, entry_type(key))
    return changes


def state_from_rows(rows: Iterable[tuple[bytes, bytes]], root: bytes) -> State:
    """Return the state from the rows of a store. Raises StoreDamaged if it does not have the root ``root``."""
    try:
        state = EMPTY_STATE.changed(changes_from_rows(rows))
    except (EncodingError, KeyError, IndexError, TypeError) as error:
        raise _damaged(f"cannot read a state entry: {error}") from None
    if state.tree.root != root:
        raise _damaged("the state root does not match the final block", expected=root, actual=state.tree.root)
    return state


def _state_key(kind: str, inner: Any) -> StateKey:
    return (kind, *inner) if isinstance(inner, tuple) else (kind, inner)


def _damaged(what: str, *, expected: object = "", actual: object = "") -> StoreDamaged:
    return StoreDamaged(
        what,
        where="state",
        expected=expected,
        actual=actual,
        hint="Restore the data directory from a backup, or move it aside and let the node sync from its peers",
    )
