"""Second, independent implementation of the audit: state tree, genesis and governance.

Source: docs/spec/protocol.md, "State", "Genesis", "Governance".
"""

import json
from collections.abc import Iterator
from hashlib import sha256
from typing import Any, NoReturn

from ledgerd.audit.reference.hashes import key_id_of, load_key, node_hash, tagged_hash
from ledgerd.audit.reference.structs import (
    ALLOWANCE_ENTRY,
    GENESIS,
    KEY_ENTRY,
    MEMBER_ENTRY,
    PRODUCER,
    PROPOSAL_ENTRY,
    PROTOCOL_ENTRY,
    STRUCK_ENTRY,
)
from ledgerd.audit.reference.wire import ZERO32, Refused, Unusable, decode, encode

# Roles of a key.
NODE = 1
SUBMIT = 2
GOVERN = 4
# Status of a key. A retiring key is revoked as soon as it is no longer needed for producing or voting.
REVOKED = 0
ACTIVE = 1
RETIRING = 2
GENESIS_BYTES_MAX = 1 << 20
VERSION_NEWEST = 5
"""The newest protocol version that this implementation knows."""
PROPOSAL_LIFETIME_MS_MAX = 2_592_000_000

# -- the sparse Merkle tree ----------------------------------------------------------------------------------------
# A subtree is None, an entry (hash, path), or (hash, left, right).


def _branch(left: Any, right: Any) -> Any:
    """Return the subtree above two others, None if both are empty. A single entry stands for its subtree."""
    if left is None and right is None:
        return None
    if left is None and len(right) == 2:
        return right
    if right is None and len(left) == 2:
        return left
    return node_hash(left[0] if left else ZERO32, right[0] if right else ZERO32), left, right


def _bit(path: bytes, depth: int) -> int:
    return (path[depth // 8] >> (7 - depth % 8)) & 1


def set_tree_entry(node: Any, path: bytes, entry: Any, depth: int = 0) -> Any:
    """Return the subtree ``node`` after setting the entry at ``path``; an ``entry`` of None removes it."""
    if node is None or (len(node) == 2 and node[1] == path):
        return entry
    if len(node) == 2:
        if entry is None:
            return node
        node = (b"", None, node) if _bit(node[1], depth) else (b"", node, None)
    if _bit(path, depth):
        return _branch(node[1], set_tree_entry(node[2], path, entry, depth + 1))
    return _branch(set_tree_entry(node[1], path, entry, depth + 1), node[2])


def entry_hash(path: bytes, value: bytes) -> bytes:
    """Return the hash of a subtree with one entry, whose encoded value is ``value``."""
    return sha256(b"\0" + path + value).digest()


def root_by_siblings(key: tuple[Any, ...], value: Any, siblings: list[bytes]) -> bytes | None:
    """Return the state root that follows from an entry and its sibling hashes, which begin at the root.

    Return None for more siblings than the tree has levels.
    """
    if len(siblings) > 256:
        return None
    path = tagged_hash("state", key)
    root = entry_hash(path, encode(value))
    for depth in range(len(siblings) - 1, -1, -1):
        sibling = siblings[depth]
        root = node_hash(sibling, root) if _bit(path, depth) else node_hash(root, sibling)
    return root


class State:
    """The state of a chain: entries by key, and the Merkle tree over them.

    ``get("member", name)`` returns an entry or None; ``put(("member", name), None)`` removes it.
    """

    def __init__(self) -> None:
        self.entries: dict[tuple[Any, ...], Any] = {}
        self._tree: Any = None

    def get(self, *key: Any) -> Any:
        """Return the entry under ``key``, None if there is none."""
        return self.entries.get(key)

    def put(self, key: tuple[Any, ...], value: Any) -> None:
        """Set an entry; None removes it."""
        path = tagged_hash("state", key)
        self._tree = set_tree_entry(
            self._tree, path, None if value is None else (entry_hash(path, encode(value)), path)
        )
        if value is None:
            self.entries.pop(key, None)
        else:
            self.entries[key] = value

    def scan(self, kind: str) -> Iterator[tuple[tuple[Any, ...], Any]]:
        """Yield keys and entries of one kind, unsorted."""
        yield from [(key, value) for key, value in self.entries.items() if key[0] == kind]

    def read_only_copy(self) -> State:
        """Return a read-only copy, which later changes do not affect."""
        copy = State()
        copy.entries = dict(self.entries)
        copy._tree = self._tree
        return copy

    @property
    def root(self) -> bytes:
        """Return the root hash of the Merkle tree over all entries."""
        root: bytes = self._tree[0] if self._tree else ZERO32
        return root

    @property
    def parameters(self) -> Any:
        """Return the chain's parameters."""
        return self.entries["parameters",]

    @property
    def protocol(self) -> Any:
        """Return the state entry with the protocol version and the number of decisions."""
        return self.get("protocol") or PROTOCOL_ENTRY(1, 0, 0)

    def is_active(self, key_id: bytes, member_id: str, role: int) -> bool:
        """Return whether a key with ``role`` is active and belongs to a present member."""
        key = self.get("key", key_id)
        return (
            bool(key and key.member_id == member_id and key.standing == ACTIVE and key.roles & role)
            and ("member", member_id) in self.entries
        )

    def producer_key_ids(self) -> set[bytes]:
        """Return the key ids of all producers with a seat, or in the present or next voting set."""
        voting = self.entries["voting",]
        producers = [*self.entries["epoch",].seats, *voting.producers]
        producers += voting.pending.producers if voting.pending else []
        return {producer.key_id for producer in producers}

    def producer(self, member_id: str) -> Any:
        """Return the member id, key id and public key of a member that is a candidate for producer."""
        key_id = self.entries["candidate", member_id].key_id
        return PRODUCER(member_id, key_id, self.entries["key", key_id].public_key)


# -- genesis -------------------------------------------------------------------------------------------------------


def parse_json(data: bytes) -> Any:
    """Decode JSON. Raises ValueError; Refused for a field that occurs twice."""

    def unique(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
        fields: dict[str, Any] = {}
        for name, value in pairs:
            if name in fields:
                raise Refused(ascii(name)[1:-1][:100] or "''", "duplicate field")
            fields[name] = value
        return fields

    def refuse(name: str) -> NoReturn:
        raise ValueError(f"{name} is not a valid number")

    try:
        return json.loads(data.decode("utf-8-sig"), object_pairs_hook=unique, parse_constant=refuse)
    except RecursionError:
        raise ValueError("nested too deeply") from None


def read_genesis(data: bytes) -> Any:
    """Return the genesis in a file. Raises Unusable."""
    try:
        document = parse_json(data) if len(data) <= GENESIS_BYTES_MAX else None
        if not isinstance(document, dict):
            raise Unusable("genesis: must be a JSON object within the size limit")
        is_stated = "chain_id" in document
        stated = document.pop("chain_id", None)
        genesis = decode(encode(GENESIS.from_json(document)), GENESIS)
        _check_genesis(genesis)
    except (ValueError, Refused) as error:
        raise Unusable(f"genesis: {error}") from None
    if is_stated and stated != tagged_hash("genesis", genesis).hex():
        raise Unusable("genesis: chain_id: does not match the contents")
    return genesis


def _check_ascending(names: list[Any], place: str) -> None:
    if names != sorted(set(names)):
        raise Refused(place, "must be strictly ascending")


def _check_genesis(genesis: Any) -> None:
    if genesis.version > VERSION_NEWEST:
        raise Refused("version", f"unsupported version: expected 1 to {VERSION_NEWEST}")
    members = {member.member_id: member for member in genesis.members}
    _check_ascending([member.member_id for member in genesis.members], "members")
    key_ids: set[bytes] = set()
    for member in genesis.members:
        roles = {key_id_of(key.public_key): key.roles for key in member.keys}
        if len(roles) != len(member.keys) or key_ids & roles.keys():
            raise Refused("members", "duplicate key")
        if any(load_key(key.public_key) is None for key in member.keys):
            raise Refused("members", "invalid P-256 public key")
        if member.candidate and not roles.get(member.candidate.key_id, 0) & NODE:
            raise Refused("members", "a candidate must have its own node key")
        key_ids |= roles.keys()
    if not any(member.candidate for member in genesis.members):
        raise Refused("members", "the genesis has no producer candidates")
    _check_ascending(
        [(delegation.member_id, delegation.candidate_id) for delegation in genesis.delegations], "delegations"
    )
    free_weights = {name: member.weight for name, member in members.items()}
    for delegation in genesis.delegations:
        if (
            delegation.member_id not in members
            or delegation.candidate_id not in members
            or not members[delegation.candidate_id].candidate
        ):
            raise Refused("delegations", "unknown member or candidate")
        free_weights[delegation.member_id] -= delegation.weight
        if free_weights[delegation.member_id] < 0:
            raise Refused("delegations", "the amount exceeds the member's weight")
    _check_ascending([pin.module for pin in genesis.rules.modules], "rules.modules")
    _check_ascending([pin.table_id for pin in genesis.rules.tables], "rules.tables")
    for pin in genesis.rules.modules:
        _check_ascending([parameter.name for parameter in pin.parameters], "rules.modules.parameters")


def initial_state(genesis: Any) -> State:
    """Return the state of genesis without seats, schedule and voting set, which ``put_first_seats`` adds."""
    state = State()
    for member in genesis.members:
        state.put(("member", member.member_id), MEMBER_ENTRY(member.weight, 0))
        for key in member.keys:
            entry = KEY_ENTRY(member.member_id, key.public_key, key.roles, ACTIVE)
            state.put(("key", key_id_of(key.public_key)), entry)
        if member.candidate:
            state.put(("candidate", member.member_id), member.candidate)
    for part in genesis.delegations:
        state.put(("delegation", part.member_id, part.candidate_id), part.weight)
    state.put(("parameters",), genesis.parameters)
    state.put(("rules",), genesis.rules)
    if genesis.version > 1:
        state.put(("protocol",), PROTOCOL_ENTRY(genesis.version, 0, 0))
    return state


# -- governance ----------------------------------------------------------------------------------------------------


def apply_governance(state: State, envelope: Any, tx_id: bytes, payload: Any, height: int, time_ms: int) -> None:
    """Apply a transaction about members, keys or producers to the state. Raises Refused.

    time_ms: time of the block.
    """
    member_id = envelope.member_id
    if not state.get("member", member_id):
        raise Refused("envelope.member_id", "the sender is not a member")
    if envelope.kind == 2:
        _change_keys(state, member_id, payload.changes, time_ms)
    elif envelope.kind == 3:
        _set_candidate(state, member_id, payload.candidate)
    elif envelope.kind == 4:
        _delegate(state, member_id, payload.parts)
    elif envelope.kind == 5:
        _propose(state, member_id, payload, tx_id, height, time_ms)
    elif envelope.kind == 6:
        _approve(state, member_id, payload.proposal_id, height, time_ms)
    else:
        _eject(state, payload, height)


def _retire_key(state: State, key_id: bytes) -> None:
    standing = RETIRING if key_id in state.producer_key_ids() else REVOKED
    state.put(("key", key_id), state.entries["key", key_id]._replace(standing=standing))


def _change_keys(state: State, member_id: str, changes: list[Any], time_ms: int) -> None:
    open_proposals = [entry.proposal for _, entry in state.scan("proposal") if entry.proposal.expires_ms > time_ms]
    promised = {key.public_key for proposal in open_proposals for key in proposal.keys}
    for index, change in enumerate(changes):
        place = f"changes[{index}]"
        roles = change.roles
        new_id = None
        if change.key_id is not None:
            ended = state.get("key", change.key_id)
            if ended is None or ended.member_id != member_id or ended.standing != ACTIVE:
                raise Refused(f"{place}.key_id", "the key is not an active key of the member")
            roles = ended.roles
            _retire_key(state, change.key_id)
        if change.public_key is not None:
            new_id = key_id_of(change.public_key)
            if state.get("key", new_id) or change.public_key in promised:
                raise Refused(f"{place}.public_key", "the key is already registered, or is part of an open proposal")
            state.put(("key", new_id), KEY_ENTRY(member_id, change.public_key, roles, ACTIVE))
        candidate = state.get("candidate", member_id)
        if candidate and candidate.key_id == change.key_id:
            state.put(("candidate", member_id), candidate._replace(key_id=new_id) if new_id else None)
    keys = [key for _, key in state.scan("key") if key.member_id == member_id]
    active = [key for key in keys if key.standing == ACTIVE]
    if not any(key.roles & GOVERN for key in active):
        raise Refused("changes", "this would leave the member without a govern key")
    if len(active) > 64 or len(keys) > 4_096:
        raise Refused("changes", "too many keys")


def _set_candidate(state: State, member_id: str, candidate: Any) -> None:
    if candidate is None:
        if not state.get("candidate", member_id):
            raise Refused("candidate", "the member is not a candidate")
    elif state.get("struck", member_id):
        raise Refused("candidate", "the member was ejected")
    elif not state.is_active(candidate.key_id, member_id, NODE):
        raise Refused("candidate.key_id", "the key is not an active node key of the member")
    state.put(("candidate", member_id), candidate)


def _delegate(state: State, member_id: str, parts: list[Any]) -> None:
    if sum(part.weight for part in parts) > state.entries["member", member_id].weight:
        raise Refused("parts", "the amount exceeds the member's weight")
    if any(not state.get("candidate", p.candidate_id) or state.get("struck", p.candidate_id) for p in parts):
        raise Refused("parts.candidate_id", "unknown candidate")
    for key, _ in state.scan("delegation"):
        if key[1] == member_id:
            state.put(key, None)
    for part in parts:
        state.put(("delegation", member_id, part.candidate_id), part.weight)


def _propose(state: State, member_id: str, proposal: Any, tx_id: bytes, height: int, time_ms: int) -> None:
    if not time_ms < proposal.expires_ms <= time_ms + PROPOSAL_LIFETIME_MS_MAX:
        raise Refused("expires_ms", "the proposal has expired, or would be open for more than 30 days")
    for key, entry in state.scan("proposal"):
        if entry.proposal.expires_ms <= time_ms:
            state.put(key, None)
    if sum(entry.proposer == member_id for _, entry in state.scan("proposal")) >= 8:
        raise Refused("proposals", "this member has too many open proposals")
    _check_proposal(state, proposal)
    _count_approvals(state, tx_id, PROPOSAL_ENTRY(member_id, proposal, [member_id]), height)


def _approve(state: State, member_id: str, proposal_id: bytes, height: int, time_ms: int) -> None:
    entry = state.get("proposal", proposal_id)
    if entry is None or entry.proposal.expires_ms <= time_ms:
        raise Refused("proposal_id", "no such open proposal")
    if member_id in entry.approvals:
        raise Refused("proposal_id", "the member has already approved this proposal")
    _count_approvals(state, proposal_id, entry._replace(approvals=sorted([*entry.approvals, member_id])), height)


def _count_approvals(state: State, proposal_id: bytes, entry: Any, height: int) -> None:
    weights = {key[1]: member.weight for key, member in state.scan("member")}
    if 3 * sum(weights.get(name, 0) for name in entry.approvals) < 2 * sum(weights.values()):
        state.put(("proposal", proposal_id), entry)
        return
    state.put(("proposal", proposal_id), None)
    _check_proposal(state, entry.proposal)
    _apply_proposal(state, entry.proposal, height)


def _check_proposal(state: State, proposal: Any) -> None:
    """Check that a proposal can be applied to the present state."""
    action = proposal.action
    name = proposal.member_id
    is_member = state.get("member", name) is not None
    members = sum(1 for _ in state.scan("member"))
    if action == 5 or (action == 6 and name is None):
        return
    if action == 1:
        if is_member or members >= 1_000:
            raise Refused("proposal.member_id", "the member already exists, or there are too many members")
        for index, key in enumerate(proposal.keys):
            if state.get("key", key_id_of(key.public_key)):
                raise Refused(f"proposal.keys[{index}].public_key", "the key is already registered")
    elif not is_member:
        raise Refused("proposal.member_id", "unknown member")
    elif action == 3 and members == 1:
        raise Refused("proposal.member_id", "the last member cannot be removed")
    elif action == 4 and not state.get("struck", name):
        raise Refused("proposal.member_id", "the member has not been ejected")


def _apply_proposal(state: State, proposal: Any, height: int) -> None:
    action = proposal.action
    name = proposal.member_id
    if action == 1:
        state.put(("member", name), MEMBER_ENTRY(proposal.weight, height))
        for key in proposal.keys:
            entry = KEY_ENTRY(name, key.public_key, key.roles, ACTIVE)
            state.put(("key", key_id_of(key.public_key)), entry)
    elif action == 2:
        state.put(("member", name), state.entries["member", name]._replace(weight=proposal.weight))
        free_weight = proposal.weight
        for key, weight in sorted(state.scan("delegation")):
            if key[1] == name:
                state.put(key, min(weight, free_weight) or None)
                free_weight -= min(weight, free_weight)
    elif action == 3:
        _remove_member(state, name)
    elif action == 4:
        state.put(("struck", name), None)
        state.put(("member", name), state.entries["member", name]._replace(cleared_height=height))
    elif action == 5:
        state.put(("parameters",), state.parameters._replace(producer_count=proposal.seats))
    else:
        state.put(("allowance", name or ""), ALLOWANCE_ENTRY(proposal.weight))


def _remove_member(state: State, name: str) -> None:
    for kind in ("member", "candidate", "struck", "allowance", "usage", "anchor"):
        state.put((kind, name), None)
    for kind in ("delegation", "mailbox", "agreement", "statement", "dispute"):
        for key, _ in state.scan(kind):
            if name in key[1:]:
                state.put(key, None)
    _remove_numbers(state, name)
    for key, entry in state.scan("key"):
        if entry.member_id == name and entry.standing != REVOKED:
            _retire_key(state, key[1])
    for key, entry in state.scan("proposal"):
        if name in entry.approvals:
            state.put(key, entry._replace(approvals=[other for other in entry.approvals if other != name]))


def _remove_numbers(state: State, name: str) -> None:
    for kind in ("points", "warning", "wishes"):
        state.put((kind, name), None)
    for key, entry in state.scan("range"):
        if entry.member_id == name:
            state.put(key, None)
    for key, entry in state.scan("wishes"):
        wishes = [wish for wish in entry.wishes if wish.member_id != name]
        state.put(key, entry._replace(wishes=wishes) if wishes else None)


def _eject(state: State, evidence: Any, height: int) -> None:
    key = state.get("key", key_id_of(evidence.public_key))
    member = state.get("member", key.member_id) if key else None
    if member is None or key.standing == REVOKED or state.get("struck", key.member_id):
        raise Refused("public_key", "the key does not belong to a member that can be ejected")
    heights = [vote.t_height for vote in evidence.votes] + [signed.header.height for signed in evidence.headers]
    if max(heights) <= member.cleared_height:
        raise Refused("evidence", "settled")
    state.put(("struck", key.member_id), STRUCK_ENTRY(height, 0))
