"""Verifies a node's answers about the chain's state, with only the genesis file.

Source: docs/spec/protocol.md, "Following the voting sets"; docs/develop/api.md, "Governance".
"""

from dataclasses import dataclass
from typing import Any, Final

from consensus.election import founding_state
from consensus.epochs import voting_sets
from consensus.votes import SignatureCheck
from consensus.voting_set_proof import VotingProof, check_voting_proof
from ledger.block import Header
from ledger.codec import decode
from ledger.crypto import is_valid_signature
from ledger.errors import EncodingError, InvalidProof
from ledger.genesis import Genesis, chain_id_of
from ledger.readable_json import from_readable
from ledger.state.state import StateKey, entry_type, state_path
from ledger.state.state_tree import StateProof, verify_state_proof


@dataclass(frozen=True, slots=True)
class ProvenEntry:
    """An entry of the chain's final state that was verified with only the genesis file.

    Attributes:
        value: the content of the entry; None if the state has no entry with this key.
        header: the header of the final block to whose state the entry belongs.
        set_changes: number of changes of the voting set since genesis.
    """

    value: Any
    header: Header
    set_changes: int


def verify_state_answer(
    answer: Any, genesis: Genesis, text: str, *, is_valid: SignatureCheck = is_valid_signature
) -> ProvenEntry:
    """Verify the answer to ``/v1/state?key=TEXT``; return the proven entry.

    Raises InvalidProof, EncodingError for an invalid key.
    """
    key = parse_state_key(text)
    try:
        final = from_readable(answer["final"], VotingProof)
        changes = [from_readable(change, VotingProof) for change in answer["set_changes"]]
        siblings = tuple(bytes.fromhex(sibling) for sibling in answer["siblings"])
        proof = StateProof(siblings, bytes.fromhex(answer["other_path"]), bytes.fromhex(answer["other_value"]))
        encoded = answer["value_encoded"]
        value = None if encoded is None else bytes.fromhex(encoded)
        entry = None if value is None else decode(value, entry_type(key))
    except (KeyError, TypeError, ValueError, EncodingError) as error:
        raise InvalidProof(f"invalid response from the node: {error}", where="answer") from None
    chain_id = chain_id_of(genesis)
    trusted = voting_sets(founding_state(genesis))[0]
    for change in changes:
        following = check_voting_proof(change, trusted, chain_id, is_valid=is_valid)
        # [REJECT] Each proof leads from one set to the next
        if following is None:
            raise InvalidProof("the proof does not show a change of voting set", where=f"set_changes[{trusted.set_id}]")
        trusted = following
    check_voting_proof(final, trusted, chain_id, is_valid=is_valid)
    verify_state_proof(final.header.state_root, state_path(*key), value, proof)
    return ProvenEntry(entry, final.header, len(changes))


PARTS: Final = {
    "member": 1,
    "key": 1,
    "candidate": 1,
    "delegation": 2,
    "proposal": 1,
    "struck": 1,
    "parameters": 0,
    "rules": 0,
    "epoch": 0,
    "turns": 0,
    "voting": 0,
    "protocol": 0,
    "written": 0,
    "horizon": 0,
    "counted": 1,
    "spent": 1,
    "mailbox": 1,
    "agreement": 2,
    "statement": 2,
    "dispute": 2,
    "range": 1,
    "wishes": 1,
    "points": 1,
    "warning": 1,
    "allowance": 1,
    "usage": 1,
    "anchor": 1,
}
"""For each kind of entry, how many parts follow the kind in its key: 2 for ``delegation/PART/PART``."""
BYTES_PARTS: Final = {"key": 20, "proposal": 32, "counted": 4, "spent": 8}
"""The kinds of entries whose key has a byte string after the kind, with its length in bytes."""


def state_key_pattern() -> str:
    """Return a regular expression for the keys that ``parse_state_key`` accepts."""
    forms = [
        f"{kind}/[0-9a-f]{{{2 * BYTES_PARTS[kind]}}}"
        if kind in BYTES_PARTS
        else kind + r"/[\x00-.0-\x7f]{0,64}" * count
        for kind, count in PARTS.items()
    ]
    return f"^({'|'.join(forms)})$"


def parse_state_key(text: str) -> StateKey:
    """Parse a key such as ``KIND/PART``, with byte strings in hex. Raises EncodingError."""
    kind, *parts = text.split("/")
    length = BYTES_PARTS.get(kind, 0)
    is_good = PARTS.get(kind) == len(parts) and all(part.isascii() and len(part) <= 64 for part in parts)
    if is_good and length:
        is_good = len(parts[0]) == 2 * length and not set(parts[0]) - set("0123456789abcdef")
    if not is_good:
        kinds = [f"{name}/NAME/NAME" if n == 2 else f"{name}/NAME" if n else name for name, n in PARTS.items()]
        raise EncodingError("invalid chain state key", where="key", expected=" | ".join(kinds), actual=text)
    return (kind, *(bytes.fromhex(part) if length else part for part in parts))
