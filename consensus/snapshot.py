"""Receives a snapshot into an empty store, and verifies each part before it is written.

The genesis file proves the voting sets, the latest voting set proves the final block, and the header of that block
proves everything else. So a node that joins by a snapshot trusts only the genesis file. Until the last write, the store
is marked as incomplete, so that no node starts from a part of a snapshot.

Source: docs/spec/protocol.md, "Snapshots".
"""

from collections.abc import Callable, Generator
from typing import Final, NamedTuple

from consensus.block_checks import check_sealed_header
from consensus.election import founding_state
from consensus.epochs import voting_sets
from consensus.position_from_headers import VotingSetStart, are_headers_sufficient, check_linked, derive_position
from consensus.recovery import make_final_point
from consensus.rows import (
    BEST_CERTIFICATE,
    FINAL_CERTIFICATE,
    FINAL_POINT,
    HISTORY_LEAVES,
    JOINED,
    JOINED_BASE,
    JOINING,
    AuditStartRow,
    JoinedSnapshotRow,
    history_root_key,
    history_subtree_key,
    voting_set_change_key,
)
from consensus.snapshot_reader import Part, Section, why_no_snapshot
from consensus.snapshot_records import ReceivedRecordKeys, read_complete_days
from consensus.votes import SignatureCheck
from consensus.voting_set_proof import VotingProof, check_voting_proof
from ledger import merkle
from ledger.block import BodyItem, Height, SealedHeader, Slot, block_id_of, body_root, genesis_block_id
from ledger.codec import decode, encode
from ledger.crypto import is_valid_signature
from ledger.errors import InvalidBlock, InvalidProof, StoreDamaged
from ledger.genesis import Genesis, chain_id_of
from ledger.state.state import State, state_from_rows
from ledger.state.transition import ChainState
from ledger.storage.store import KeySpace, Store, WriteBatch, height_key

VALUE_BYTES_MAX: Final = 32 << 20
"""Greatest size of one row: the record keys of the largest block, if all are of one minute, take 16 MB."""
STATE_BYTES_MAX: Final = 256 << 20
"""Greatest size of the state: fifty times that of a chain with a thousand members."""
HEADERS_FIRST: Final = 16
"""Headers requested at first: on a healthy chain, two are enough."""
HEADERS_FACTOR: Final = 8
"""If the received headers are not enough, this many times as many are requested next."""

Row = tuple[bytes, bytes]
Receiving = Generator[tuple[Section, bytes], Row | None]
"""A generator that receives the rows of one section by ``send``, and then None. Before each row, it yields the section
and the lowest key of the rows that it still needs.
"""


class RowsRequest(NamedTuple):
    """The next rows to request: those of a section from key ``start`` on, without the first ``offset`` bytes."""

    section: Section
    start: bytes
    offset: int = 0


class SnapshotReceiver:
    """Receives the snapshot of one final block, part by part. After an error it cannot be used any more.

    Attributes:
        wanted: the next rows to request; None if all are here, and ``finish`` is to be called.
        height: of the final block.
    """

    def __init__(
        self,
        genesis: Genesis,
        store: Store,
        proof: VotingProof,
        sealed: SealedHeader,
        body: list[BodyItem],
        *,
        check_version: Callable[[int, int], None],
        headers_first: int = HEADERS_FIRST,
        is_valid: SignatureCheck = is_valid_signature,
    ) -> None:
        """Begin with the final block of a snapshot.

        Raises InvalidProof if its header, body and proof do not fit together.

        proof: proves that ``sealed`` is final, and whose votes certify its children.
        check_version: gets the chain's protocol version and the final height; raises ProgramTooOld if the program does
            not support that version.
        headers_first: how many headers are requested at first.
        """
        header = sealed.header
        # [REJECT] The proof, the header and the body are of the same block
        if header != proof.header or len(body) != header.tx_count or body_root(body) != header.tx_root:
            raise InvalidProof(
                "the block does not match the finality proof", where="snapshot", expected=proof.header.height
            )
        self.height = header.height
        self._genesis = genesis
        self._chain_id = chain_id_of(genesis)
        self._store = store
        self._final = sealed
        self._proof = proof
        self._check_version = check_version
        self._is_valid = is_valid
        self._puts: list[tuple[bytes, bytes | None]] = [(JOINING, b"")]
        """Rows to write as they arrive: record keys, which are checked day by day."""
        self._last_puts: list[Row] = [(KeySpace.BODY_LIST.value + block_id_of(header), encode(body))]
        """Rows to write last, all at once: they make the store complete."""
        self._set_changes: dict[int, VotingSetStart] = {}
        self._headers: list[SealedHeader] = []
        self._headers_first = headers_first
        self._state_rows: list[Row] = []
        self._state: State | None = None
        self._history = merkle.Frontier()
        self._record_keys: ReceivedRecordKeys | None = None
        self._receiving = self._receive()
        self._step = next(self._receiving)
        self._last_key = b""
        self._partial_row: Row | None = None
        """The row of which only the beginning has arrived."""
        self.wanted: RowsRequest | None = RowsRequest(*self._step)

    @property
    def records(self) -> tuple[int, int]:
        """Return how many record keys were received, and how many there are in all; (0, 0) before that is known."""
        keys = self._record_keys
        return (keys.records, keys.records_in_all) if keys is not None else (0, 0)

    def receive(self, part: Part) -> None:
        """Process the requested part. Raises InvalidProof if it is wrong, EncodingError, ProgramTooOld."""
        section = self._step[0]
        # [REJECT] The part has a row, unless it is the last of its section
        if not part.rows and not part.is_last:
            raise InvalidProof("the snapshot part is empty", where=f"snapshot.{section.name.lower()}")
        for index, (key, value) in enumerate(part.rows, 1):
            self._receive_row(key, value, is_whole=not part.left or index < len(part.rows))
        if self._partial_row is not None:
            self.wanted = RowsRequest(section, self._partial_row[0], len(self._partial_row[1]))
        elif not part.is_last:
            self.wanted = RowsRequest(section, max(self._last_key + b"\x00", self._step[1]))
        else:
            self._last_key = b""
            try:
                self._step = self._receiving.send(None)
                self.wanted = RowsRequest(*self._step)
            except StopIteration:
                self.wanted = None

    def _receive_row(self, key: bytes, value: bytes, *, is_whole: bool) -> None:
        assert self.wanted is not None
        if self._partial_row is not None:
            # [REJECT] A row that was cut at the end of one part continues in the next
            if key != self._partial_row[0]:
                raise InvalidProof("a snapshot row is incomplete", where="snapshot.rows", expected=self._partial_row[0])
            value = self._partial_row[1] + value
        # [REJECT] The row's key is not below the requested key, and is above the previous row's key
        elif key < self.wanted.start or (self._last_key and key <= self._last_key):
            raise InvalidProof("the rows are out of order", where="snapshot.rows", actual=key)
        # [REJECT] No row exceeds the size limit
        if len(value) > VALUE_BYTES_MAX:
            raise InvalidProof("a row is too large", where="snapshot.rows", expected=VALUE_BYTES_MAX)
        self._partial_row = None if is_whole else (key, value)
        if is_whole:
            self._step = self._receiving.send((key, value))
            self._last_key = key

    def write(self) -> None:
        """Write the received rows, and verify the record keys of each day that is now complete.

        Raises InvalidProof, StoreError.
        """
        puts = self._puts
        self._puts = []
        if self._record_keys is not None:
            self._record_keys.write(puts)
        elif puts:
            self._store.write(WriteBatch(puts))

    def finish(self, now_ms: int) -> None:
        """Make the store complete in one write, so that a node can start from it. Raises StoreError."""
        header = self._final.header
        assert self._state is not None
        block_id = block_id_of(header)
        history = self._history.append(merkle.leaf_hash(block_id))
        chain = ChainState(self._chain_id, Height(header.height), Slot(header.slot), block_id, self._state, history)
        position, voting, below = derive_position(chain, [*self._headers, self._final], self._set_changes)
        certificate = encode(self._proof.certificate)
        rows = [
            *self._last_puts,
            (FINAL_POINT, encode(make_final_point(position, voting, below))),
            (FINAL_CERTIFICATE, certificate),
            (BEST_CERTIFICATE, certificate),
            (JOINED, encode(JoinedSnapshotRow(header.height, now_ms))),
            (JOINED_BASE, encode(AuditStartRow(self._proof, self._state_rows))),
            (JOINING, None),
            *((key, None) for key in read_complete_days(self._store)),
        ]
        self._store.write(WriteBatch(rows))

    # -- the sections, in their order --------------------------------------------------------------------------------

    def _receive(self) -> Receiving:
        yield from self._receive_set_changes()
        yield from self._receive_headers()
        yield from self._receive_state()
        yield from self._receive_history()
        yield from self._receive_block_ids()
        yield from self._receive_record_keys()

    def _receive_set_changes(self) -> Receiving:
        """Receive all changes of the voting set, from genesis to the set that made the block final."""
        changes = self._set_changes
        changes[0] = VotingSetStart(0, voting_sets(founding_state(self._genesis))[0])
        while row := (yield Section.SET_CHANGES, b""):
            set_id = len(changes)
            # [REJECT] The voting set changes are numbered consecutively
            if row[0] != set_id.to_bytes(8):
                raise InvalidProof("unexpected voting set change", where="snapshot.set_changes", expected=set_id)
            proof = decode(row[1], VotingProof)
            trusted = changes[set_id - 1].voting_set
            following = check_voting_proof(proof, trusted, self._chain_id, is_valid=self._is_valid)
            # [REJECT] The proof's state has a pending change of the voting set
            if following is None or proof.voting.pending is None:
                raise InvalidProof(
                    "the proof does not show a voting set change", where="snapshot.set_changes", expected=set_id
                )
            changes[set_id] = VotingSetStart(proof.voting.pending.height, following)
            self._last_puts.append((voting_set_change_key(set_id), row[1]))
        voting = self._proof.voting
        # [REJECT] The changes lead to the voting set of the snapshot's block
        if voting.set_id not in changes:
            raise InvalidProof("voting set changes are missing", where="snapshot.set_changes", expected=voting.set_id)
        present = changes[voting.set_id].voting_set
        following = check_voting_proof(self._proof, present, self._chain_id, is_valid=self._is_valid)
        # [REJECT] The changes end with the voting set of the snapshot's block, or with the next set if one is pending
        if len(changes) != voting.set_id + (1 if following is None else 2):
            raise InvalidProof(
                "invalid snapshot: its voting set changes do not match its chain state",
                where="snapshot.set_changes",
                expected=voting.set_id,
            )
        # A later version may keep entries in the state that this program cannot read.
        self._check_version(self._final.header.version, self._final.header.height)

    def _receive_headers(self) -> Receiving:
        """Receive enough headers below the final block to know whose votes count for it."""
        count = self._headers_first
        height = self._final.header.height
        while True:
            found: list[SealedHeader] = []
            first = max(1, height - count)
            while row := (yield Section.HEADERS, first.to_bytes(8)):
                sealed = decode(row[1], SealedHeader)
                # [REJECT] Each header is stored under its own height, and there are no more than were requested
                if row[0] != sealed.header.height.to_bytes(8) or len(found) == count:
                    raise InvalidProof("unexpected headers", where="snapshot.headers", expected=count)
                found.append(sealed)
            check_linked(found, self._final)
            if are_headers_sufficient([*found, self._final]):
                self._headers = found
                return
            # [REJECT] There are as many headers as were requested
            if len(found) != height - first:
                raise InvalidProof("headers are missing", where="snapshot.headers", expected=first)
            count *= HEADERS_FACTOR

    def _receive_state(self) -> Receiving:
        """Receive the entries of the state, and verify them by the header's ``state_root``."""
        rows = self._state_rows
        room = STATE_BYTES_MAX
        while row := (yield Section.STATE, b""):
            room -= len(row[0]) + len(row[1])
            # [REJECT] The state does not exceed the size limit
            if room < 0:
                raise InvalidProof("the chain state is too large", where="snapshot.state", expected=STATE_BYTES_MAX)
            rows.append((KeySpace.STATE.value + row[0], row[1]))
        try:
            state = state_from_rows(rows, self._final.header.state_root)
        except StoreDamaged as error:
            raise InvalidProof(error.what, where="snapshot.state", expected=self._final.header.state_root) from None
        self._check_header_signatures(state)
        why_not = why_no_snapshot(state)
        # [REJECT] The state covers all records of which a new record could be a duplicate
        if why_not:
            raise InvalidProof(why_not, where="snapshot.state")
        self._state = state
        for height, entry in state.entries_of("spent").items():
            # These transactions must not be accepted a second time.
            self._last_puts += [(KeySpace.LOCATION.value + tx_id, height) for tx_id in entry.tx_ids]
        self._last_puts += rows

    def _check_header_signatures(self, state: State) -> None:
        for sealed in (*self._headers, self._final):
            producer = state.keys.get(sealed.header.producer_key_id)
            # [REJECT] Each header is signed by its producer. Peers that later fetch it from this node check this too.
            try:
                check_sealed_header(sealed, producer.public_key if producer else b"", self._chain_id, self._is_valid)
            except InvalidBlock as error:
                raise InvalidProof(error.what, where=f"snapshot.headers.{error.where}") from None
            block_id = block_id_of(sealed.header)
            self._last_puts.append((KeySpace.HEADER.value + block_id, encode(sealed)))
            self._last_puts.append((height_key(sealed.header.height), block_id))

    def _receive_history(self) -> Receiving:
        """Receive the Merkle root of every 1,024 blocks, and the Merkle path from genesis to the first of these roots.

        The roots are verified later, together with the block ids. With the roots and the path, the node can prove to
        others which earlier blocks the chain has, although it does not have these blocks.
        """
        roots = merkle.Frontier()
        size = self._final.header.height // HISTORY_LEAVES
        first_root = b""
        while row := (yield Section.HISTORY, b""):
            # [REJECT] The history roots are numbered consecutively, and there are no more than the block's height
            # implies
            is_next = row[0] == roots.size.to_bytes(8) and roots.size < size
            if not is_next or len(row[1]) != merkle.HASH_BYTES:
                raise InvalidProof("unexpected history root", where="snapshot.history", expected=roots.size)
            self._last_puts.append((history_root_key(roots.size), row[1]))
            first_root = first_root or row[1]
            roots = roots.append(row[1])
        # [REJECT] No history root is missing
        if roots.size != size:
            raise InvalidProof("history roots are missing", where="snapshot.history", expected=size)
        # Each complete subtree over the stored roots is also a complete subtree over the block ids, in the same order.
        self._history = merkle.Frontier(size * HISTORY_LEAVES, roots.subtrees)
        node = merkle.leaf_hash(genesis_block_id(self._chain_id))
        level = 0
        while row := (yield Section.BEGINNING, b""):
            # [REJECT] The hashes of the Merkle path are numbered consecutively by level
            if row[0] != level.to_bytes(8) or len(row[1]) != merkle.HASH_BYTES or not first_root:
                raise InvalidProof("unexpected tree level", where="snapshot.beginning", expected=level)
            self._last_puts.append((history_subtree_key(level), row[1]))
            node = merkle.node_hash(node, row[1])
            level = level + 1
        # [REJECT] The Merkle path leads from the genesis block to the first history root
        if first_root and node != first_root:
            raise InvalidProof(
                "the Merkle path does not match the first history root", where="snapshot.beginning", expected=first_root
            )

    def _receive_block_ids(self) -> Receiving:
        """Receive the ids of the latest blocks, which no Merkle root covers yet; verify all ids by the final header."""
        header = self._final.header
        if not self._history.size:
            self._history = self._history.append(merkle.leaf_hash(genesis_block_id(self._chain_id)))
        start = self._history.size.to_bytes(8)
        while row := (yield Section.BLOCKS, start):
            size = self._history.size
            # [REJECT] The block IDs are numbered consecutively, and end with the final block's parent
            if row[0] != size.to_bytes(8) or size >= header.height or len(row[1]) != merkle.HASH_BYTES:
                raise InvalidProof("unexpected block id", where="snapshot.blocks", expected=size)
            self._last_puts.append((height_key(size), row[1]))
            self._history = self._history.append(merkle.leaf_hash(row[1]))
        # [REJECT] The block IDs complete the history whose root is in the final block's header
        if self._history.size != header.height or self._history.root() != header.history_root:
            raise InvalidProof("the history does not match the header", where="snapshot.blocks", expected=header.height)

    def _receive_record_keys(self) -> Receiving:
        """Receive the record keys by which later duplicates are found, day by day."""
        assert self._state is not None
        keys = self._record_keys = ReceivedRecordKeys(self._store, self._state, self.height)
        while row := (yield Section.RECORDS, keys.start):
            self._puts += keys.receive_row(*row)
        keys.check_complete()
