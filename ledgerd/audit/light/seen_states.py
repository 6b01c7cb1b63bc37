"""Checks by short proofs, without reading blocks, that a node's chain extends a state seen earlier.

The earlier state may be given by a checkpoint, an audit report, a receipt, a signed note of the transparency log, or a
block's height and id.

Source: docs/audit/light-client.md, "Check consistency"; docs/audit/transparency-log.md.
"""

from codecs import BOM_UTF8
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

from consensus.votes import Checkpoint
from ledger import merkle
from ledger.errors import BadSignature, ConfigError, EncodingError, InvalidProof, LedgerError
from ledger.genesis import Genesis, chain_id_of
from ledger.readable_json import parse_json
from ledgerd.audit.light.client import (
    LightCheckpoint,
    LightClient,
    LightSource,
    check_history,
    checkpoint_from_json,
    point_of,
)
from ledgerd.audit.light.follow import Follower
from ledgerd.audit.proofs.voting_sets import check_final_block
from ledgerd.audit.receipts.receipt import verify_receipt
from ledgerd.audit.transparency_log.chain_notes import finality_proof_in, log_name_of
from ledgerd.audit.transparency_log.signed_notes import (
    NoteKey,
    TreeHead,
    VerifiedSignature,
    parse_note,
    parse_tree_head,
)

LAST_GOOD: Final = "last_good"
"""The field in which a failed report keeps the block of the report that it has replaced."""
HEIGHT_DIGITS_MAX: Final = 18


@dataclass(frozen=True, slots=True)
class SeenState:
    """A state of the chain that the user has seen earlier, such as a block or a checkpoint.

    Attributes:
        name: of the file from which it was read, for messages.
        block_id: None if only the blocks below ``height`` are known, by ``history_root``, as from a signed note.
        history_root: Merkle root of the ids of all blocks below ``height``; None if only the block's id is known.
        checkpoint: set if a light client can continue from this state.
    """

    name: str
    height: int
    block_id: bytes | None
    history_root: bytes | None = None
    checkpoint: LightCheckpoint | None = None


class NodeBehind(LedgerError):
    """A node has not reached the height of a state seen earlier, so the two cannot be compared."""

    code = "not-there-yet"


# -- reading them ------------------------------------------------------------------------------------------------------


def parse_seen_state(text: str, *, where: str) -> SeenState:
    """Return the state given as ``HEIGHT:ID``, the height and id of a block. Raises ConfigError."""
    height, _, block_id = text.partition(":")
    try:
        raw = bytes.fromhex(block_id)
    except ValueError:
        raw = b""
    if not height.isascii() or not height.isdecimal() or len(height) > HEIGHT_DIGITS_MAX or len(raw) != 32:
        raise ConfigError(
            "invalid block reference", where=where, expected="HEIGHT:ID, where ID is 64 hex digits", actual=text
        )
    return SeenState(f"block {height}", int(height), raw)


def read_seen_state(data: bytes, genesis: Genesis, *, where: str) -> SeenState:
    """Return the state of the chain to which a file refers: a checkpoint, audit report, receipt or signed note.

    Raises ConfigError for any other file, or one of another chain.
    """
    is_json = data.removeprefix(BOM_UTF8).lstrip().startswith(b"{")
    try:
        return _read_json(data, genesis, where) if is_json else _read_note(data, genesis, where)
    except LedgerError as error:
        raise ConfigError(
            f"cannot be used as a reference point for this chain: {error.sentence()}",
            where=where,
            expected=(
                "HEIGHT:ID, or a file containing a checkpoint, an audit's --json report, a receipt or a signed note"
            ),
        ) from None


def _read_json(data: bytes, genesis: Genesis, where: str) -> SeenState:
    document = parse_json(data)
    if isinstance(document, dict) and "record" in document:
        verdict = verify_receipt(data, genesis)
        return SeenState(where, verdict.height, verdict.block_id)
    if isinstance(document, dict) and ("head_id" in document or "ok" in document):
        return _read_report(document, genesis, where)
    checkpoint = checkpoint_from_json(data)
    # This verifies it: a checkpoint that contradicts itself is damaged.
    client = LightClient(genesis, checkpoint)
    return SeenState(
        where, client.point.height, client.point.block_id, checkpoint.final.header.history_root, checkpoint
    )


def find_reference_point(report: Mapping[str, Any]) -> dict[str, Any] | None:
    """Return the last block that a report vouches for; None if there is none.

    The last block of a refused chain may never have been final, so a failed report has at most an earlier one.
    """
    # The reports of rules and exports contain that of the chain.
    parts = [part for part in (report, report.get("chain")) if isinstance(part, Mapping) and part.get("ok") is True]
    for part in (*parts, report.get(LAST_GOOD)):
        if isinstance(part, Mapping) and "head_id" in part:
            return {name: part.get(name) for name in ("chain_id", "height", "head_id")}
    return None


def _read_report(document: dict[str, Any], genesis: Genesis, where: str) -> SeenState:
    chain_id = chain_id_of(genesis).hex()
    point = find_reference_point(document)
    # [REJECT] The report has a block from an audit that passed.
    if point is None:
        what = "the report does not name a block" if document.get("ok") is True else "the report is from a failed audit"
        raise InvalidProof(what, where="ok")
    # [REJECT] The report is of this chain.
    if point["chain_id"] != chain_id:
        raise InvalidProof(
            "the proof is for a different chain", where="chain_id", expected=chain_id, actual=point["chain_id"]
        )
    state = parse_seen_state(f"{point['height']}:{point['head_id']}", where="head_id")
    return SeenState(where, state.height, state.block_id)


def _parse_head(text: str, genesis: Genesis) -> TreeHead:
    head = parse_tree_head(text)
    name = log_name_of(chain_id_of(genesis))
    # [REJECT] The note is of this chain
    if head.origin != name:
        raise InvalidProof("the note belongs to a different log", where="origin", expected=name, actual=head.origin)
    return head


def _read_note(data: bytes, genesis: Genesis, where: str) -> SeenState:
    note = parse_note(data)
    head = _parse_head(note.text, genesis)
    if not 0 < head.size < 10**HEIGHT_DIGITS_MAX:
        raise EncodingError("invalid block height", where="note, line 2", actual=head.size)
    proof = finality_proof_in(note, chain_id_of(genesis))
    return SeenState(where, head.size, None if proof is None else point_of(proof.header).block_id, head.root)


# -- comparing with a node's chain -------------------------------------------------------------------------------------


def check_chain_extends(genesis: Genesis, source: LightSource, seen: Sequence[SeenState]) -> LightClient:
    """Check that a node's chain extends all states in ``seen``; return a light client at its final block.

    Raises InvalidProof if the chain does not extend a state, ConflictingHistories if two different blocks at one height
    are final, NodeBehind if the node has not reached the height of a state.
    """
    checkpoints = [state for state in seen if state.checkpoint is not None]
    best = max(checkpoints, key=lambda state: state.height, default=None)
    client = LightClient(genesis, None if best is None else best.checkpoint)
    follower = Follower(client, source)
    follower.catch_up()
    highest = max((state.height for state in seen), default=0)
    if follower.is_behind or client.point.height < highest:
        actual = "no block at that height" if follower.is_behind else f"height {client.point.height}"
        raise NodeBehind(
            "the node has not reached the previously seen height",
            where=source.name,
            expected=f"height {highest}",
            actual=actual,
        )
    for state in seen:
        _check_extends(follower, state)
    return client


def _check_extends(follower: Follower, state: SeenState) -> None:
    """Check that the chain up to the final block extends a state seen earlier. Raises InvalidProof."""
    client = follower.client
    source = follower.source
    point = client.point
    final = client.final
    if state.block_id is not None and point.height == state.height and point.block_id != state.block_id:
        raise _other_block_error(state, point.block_id)
    if state.block_id is not None and not state.height and state.block_id != client.chain_id:
        raise _other_block_error(state, client.chain_id)
    if final is None:
        return
    if state.block_id is not None and state.height < point.height:
        try:
            earlier = Checkpoint(state.height, state.block_id)
            check_history(earlier, final.header, follower.path(state.height, point.height))
        except InvalidProof:
            header = follower.block_in_history(state.height, final.header)
            if header is not None and point_of(header).block_id != state.block_id:
                raise _other_block_error(state, point_of(header).block_id) from None
            raise
    if state.history_root is not None:
        path = source.consistency(state.height, point.height)
        try:
            merkle.verify_consistency(state.height, point.height, state.history_root, final.header.history_root, path)
        except InvalidProof as error:
            raise InvalidProof(
                f"the history does not extend the one seen at block {state.height}: {error.what}",
                where=f"height {point.height}, field history_root",
                expected=state.history_root,
                actual=error.actual,
            ) from None


def check_same_block(note: SeenState, seen: Sequence[SeenState]) -> None:
    """Check that a signed note does not contradict any state in ``seen`` of the same height. Raises InvalidProof."""
    for state in seen:
        if state.height != note.height:
            continue
        # [REJECT] The block is the one seen earlier
        if note.block_id is not None and state.block_id != note.block_id:
            raise _other_block_error(state, note.block_id)
        # [REJECT] The block's history root is the one seen earlier
        if state.history_root != note.history_root:
            raise InvalidProof(
                "the history differs from the one seen earlier",
                where=f"height {state.height}, field history_root",
                expected=state.history_root,
                actual=note.history_root,
            )


def _other_block_error(state: SeenState, actual: bytes) -> InvalidProof:
    return InvalidProof(
        "the final block differs from the one seen earlier",
        where=f"height {state.height}, field block_id",
        expected=state.block_id,
        actual=actual,
    )


@dataclass(frozen=True, slots=True)
class CheckedNote:
    """The result of checking a signed note, in which a node published a block to its transparency log.

    Attributes:
        signed: the valid signatures.
        set_id: number of the voting set that made the note's block final; None if the note does not prove this.
        unproven: why the note does not prove that its block is final; empty if it does.
    """

    head: TreeHead
    signed: list[VerifiedSignature]
    set_id: int | None
    unproven: str


def check_note(
    data: bytes, genesis: Genesis, *, keys: Sequence[NoteKey], checkpoints: Sequence[LightCheckpoint] = ()
) -> CheckedNote:
    """Check the signatures of a transparency log's note, and whether it proves that its block is final.

    keys: each of them must have signed the note. checkpoints: their voting sets are trusted like that of genesis.
    Raises EncodingError, BadSignature or InvalidProof.
    """
    note = parse_note(data)
    head = _parse_head(note.text, genesis)
    signed = note.verify(keys)
    # [REJECT] The note is signed by every key that was asked for
    for key in keys:
        if key not in [signature.key for signature in signed]:
            raise BadSignature("a signature is missing", where="note", expected=f"a signature from {key.to_text()}")
    chain_id = chain_id_of(genesis)
    proof = finality_proof_in(note, chain_id)
    if proof is None:
        return CheckedNote(head, signed, None, "the header has no certificate")
    trusted = {signature.trusted.set_id: signature.trusted for signature in _trusted_clients(genesis, checkpoints)}
    number = proof.voting.set_id
    if number not in trusted:
        return CheckedNote(head, signed, None, f"the header's certificate is from unknown voting set {number}")
    # [REJECT] A quorum has made the note's block final
    check_final_block(proof, trusted[number], chain_id, where="final")
    return CheckedNote(head, signed, number, "")


def _trusted_clients(genesis: Genesis, checkpoints: Sequence[LightCheckpoint]) -> list[LightClient]:
    return [LightClient(genesis), *(LightClient(genesis, checkpoint) for checkpoint in checkpoints)]
