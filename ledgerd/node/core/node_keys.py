"""The keys of a node, their member on the chain, and the keys that peers may use.

Source: docs/operate/members.md, "Sign a change".
"""

from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Final

from consensus.engine import Engine
from ledger.crypto import PrivateKey
from ledger.errors import ConfigError
from ledger.state.governance import keys_in_office, node_key_in
from ledger.state.state import State
from ledger.state_entries import KeyEntry
from ledgerd.audit.transparency_log.signed_notes import LogKey
from ledgerd.base.runtime.clock import now_ms, steady_ms
from ledgerd.base.runtime.keyfile import read_private_file
from ledgerd.base.runtime.logs import get_log
from p2p.handshake import UNKNOWN_KEY

BEHIND_HEARTBEATS: Final = 2
"""If the last block is older than this many heartbeats, this node is behind, or the chain has stopped.

A heartbeat is the interval at which an idle chain has blocks.
"""
REFUSAL_VALID_MS: Final = 60_000
"""How long a peer's refusal of this node's key counts. Nodes dial every few seconds."""
REFUSAL_MIN_MS: Final = 10_000
"""How long refusals must go on. In a rotation, peers refuse the next key until they have its first block."""


class NodeKeys:
    """The keys of this node, checked against the state after the latest block."""

    def __init__(
        self,
        engine: Engine,
        keys: tuple[PrivateKey, ...],
        *,
        is_joining: bool = False,
        clock_ms: Callable[[], int] = now_ms,
    ) -> None:
        """Raises ConfigError if the keys belong to no member or to different ones, or were revoked or replaced.

        keys: the node key and, during a rotation, the next one.
        is_joining: whether the keys may belong to no member yet.
        """
        self._engine = engine
        self._clock_ms = clock_ms
        self._keys = keys
        self._current = keys[0]
        self._alternative: PrivateKey | None = None
        """The key to offer because peers have refused the other, whatever this node's copy of the chain says."""
        self._was_known = False
        self._first_refusal_ms = 0
        self._last_refusal_ms: int | None = None
        self._log = get_log("node")
        self._check_owner(is_joining)

    def _check_owner(self, is_joining: bool) -> None:
        owners = {entry.member_id for key in self._keys if (entry := self._state.keys.get(key.key_id))}
        if len(owners) > 1:
            raise ConfigError(
                "the two node keys belong to different members",
                where="--key, --next-key",
                actual=", ".join(sorted(owners)),
            )
        if self.is_known or (is_joining and not owners):
            return
        if owners and not owners <= self._state.members.keys():
            what = f"the node key has been revoked, because the members have removed {owners.pop()} from the chain"
            raise ConfigError(what, where="--key", hint="To return, create new keys and ask to be admitted")
        if owners:
            raise ConfigError(
                "the node key has been revoked",
                where="--key",
                expected=f"an active node key of {owners.pop()}",
                actual=self._keys[0].key_id,
                hint="Start the node with the replacement key (see ledgerctl key list)",
            )
        raise ConfigError(
            "the node key does not belong to a member of this chain",
            where="--key",
            actual=self._keys[0].key_id,
            hint=(
                "Use the member's node key. A member that joined after genesis must pass "
                "--await-admission until the node has synced"
            ),
        )

    @property
    def _state(self) -> State:
        return self._engine.head.chain.state

    @property
    def member_id(self) -> str | None:
        """Return the member of this node, or None if the chain does not have its keys yet."""
        entries = (self._state.keys.get(key.key_id) for key in self._keys)
        return next((entry.member_id for entry in entries if entry is not None), None)

    @property
    def is_known(self) -> bool:
        """Return whether one of this node's keys is an active node key on the chain."""
        return any(self.node_key(key.key_id) for key in self._keys)

    @property
    def connection_key(self) -> PrivateKey:
        """Return the key for connections to peers: the first active key of this node, else the one it used last.

        After ``offer_other_key``, that key comes first, until the chain shows that it has ended.
        """
        other = self._alternative
        if other is not None and (other.key_id not in self._state.keys or self.node_key(other.key_id)):
            return other
        fit = next((key for key in self._keys if self.node_key(key.key_id)), None)
        if fit is None:
            if self._was_known:
                self._was_known = False
                self._log.warning("node key has ended", key_id=self._current.key_id.hex())
            return self._current
        self._was_known = True
        if fit is not self._current:
            self._current = fit
            self._log.info("next key in use", key_id=fit.key_id.hex())
        return fit

    def offer_other_key(self, reason: str) -> None:
        """Change between the node key and the next one, if a handshake failed because the peer refused the present one.

        A node that missed the end of a rotation can learn of it only from peers, which accept only the next key.
        Call this only while no peer is connected: a peer that is behind refuses valid keys too.
        """
        offered = self.connection_key
        # The ID tells this refusal from a late one of the other key.
        if "other side closed" in reason and UNKNOWN_KEY in reason and offered.key_id.hex() in reason:
            self._alternative = next((key for key in self._keys if key is not offered), None)

    def note_failed_dial(self, reason: str) -> None:
        """Note why a connection to a configured peer failed. Others must not be believed: refusals are not signed."""
        if "other side closed" in reason and UNKNOWN_KEY in reason:
            if not self._was_just_refused():
                self._first_refusal_ms = steady_ms()
            self._last_refusal_ms = steady_ms()

    def _was_just_refused(self) -> bool:
        return self._last_refusal_ms is not None and steady_ms() - self._last_refusal_ms < REFUSAL_VALID_MS

    @property
    def is_refused(self) -> bool:
        """Return whether configured peers keep saying that no member has this node's key."""
        duration_ms = (self._last_refusal_ms or 0) - self._first_refusal_ms
        return self._was_just_refused() and duration_ms >= REFUSAL_MIN_MS

    def node_key(self, key_id: bytes) -> KeyEntry | None:
        """Return a key by its id if a peer may use it now, else None; see ``node_key_in``."""
        return node_key_in(self._state, key_id)

    def may_have_joined(self, key_id: bytes) -> bool:
        """Return whether a key may have been admitted in blocks that this node lacks, because it is far behind."""
        if key_id in self._state.keys:
            return False
        age_slots = self._engine.slot_at(self._clock_ms()) - self._engine.head.slot
        return age_slots > BEHIND_HEARTBEATS * self._state.parameters.heartbeat_slots

    def is_producer_or_candidate(self, key_id: bytes) -> bool:
        """Return whether a node with this key is a producer, or a candidate in the election of producers."""
        stands = any(candidate.key_id == key_id for candidate in self._state.candidates.values())
        return stands or key_id in keys_in_office(self._state)

    def voting_keys_of_members(self, key_ids: Iterable[bytes]) -> set[bytes]:
        """Return the keys with which the members that own ``key_ids`` vote on the next block.

        During a rotation, a member may connect to peers with one key and vote with another.
        """
        keys = self._state.keys
        members = {keys[key_id].member_id for key_id in key_ids if key_id in keys}
        sets = self._engine.head.next_voting
        return {p.key_id for voting_set in sets for p in voting_set.producers if p.member_id in members}


def read_transparency_log_key(path: Path) -> LogKey:
    """Read the key that signs a transparency log's checkpoints from a PEM file. Raises ConfigError with a hint."""
    data = read_private_file(path, "log key", "Create a log key with: ledgerctl keygen --log " + str(path))
    return LogKey.from_pem(data, where=str(path))
