"""Checks signatures and transactions in advance, on other cores: these checks do not depend on earlier blocks.

A precheck can only confirm that a signature or transaction is valid. The auditor itself checks whatever was not
confirmed, so the verdict does not depend on the number of processes.

Source: docs/audit/audit.md, "Across cores".
"""

from collections.abc import Callable, Sequence
from collections.abc import Set as AbstractSet
from contextlib import suppress
from dataclasses import dataclass
from typing import Final, NamedTuple

from consensus.epochs import voting_sets
from consensus.votes import digest_of, link_of
from ledger.block import Certificate, SealedHeader, bitmap_indexes, block_id_of
from ledger.codec import Bytes20, Bytes32, Bytes33, Bytes64, Count, Wire, decode_noncanonical
from ledger.crypto import is_valid_signature
from ledger.errors import ConfigError, EncodingError, LedgerError
from ledger.genesis import Genesis, chain_id_of
from ledger.state.rule_set_cache import RuleInputs, rule_inputs_of
from ledger.state.state import State, genesis_state
from ledger.state.validation import CheckedTransaction, Rules, check_transaction
from ledger.state_entries import KeyEntry


class KeyWithId(Wire, frozen=True):
    """A member's key in the chain's state, with its id."""

    key_id: Bytes20
    entry: KeyEntry


class VotingSetKeys(Wire, frozen=True):
    """The public keys of the producers in a voting set, in the order of the set."""

    set_id: Count
    public_keys: list[Bytes33]


class ChainUpdate(Wire, frozen=True):
    """New keys, voting sets and rules of the chain, which workers need for their checks."""

    keys: list[KeyWithId]
    sets: list[VotingSetKeys]
    terms: RuleInputs | None
    """The new rules; None if they are unchanged."""


class SignatureToVerify(Wire, frozen=True):
    """A signature to verify, with the public key that must have made it and the signed digest."""

    public_key: Bytes33
    digest: Bytes32
    signature: Bytes64


class PrecheckTask(Wire, frozen=True):
    """A task for a worker process: encoded headers and transactions."""

    updates: list[ChainUpdate]
    """New keys, voting sets and rules of the chain that the worker has not received yet."""
    sealed: list[bytes]
    transactions: list[bytes]


class TransactionWithKey(NamedTuple):
    """A valid transaction with records, and the key with which its signature was verified."""

    key: KeyEntry
    tx: CheckedTransaction


class PrecheckResult(NamedTuple):
    """The result of a PrecheckTask: its valid signatures and transactions."""

    signatures: list[SignatureToVerify]
    """The valid signatures."""
    transactions: list[TransactionWithKey | None]
    """One entry for each transaction of the task, in order; None if it was not found valid, or has no records."""


@dataclass(frozen=True, slots=True)
class BlockPrechecks:
    """The signatures and transactions of a block that were found valid in advance.

    Attributes:
        signatures: each as public key, digest and signature.
        transactions: one entry for each transaction of the block, in order. None if it was not found valid in advance;
            the auditor then checks it itself.
    """

    signatures: AbstractSet[tuple[bytes, bytes, bytes]] = frozenset()
    transactions: tuple[TransactionWithKey | None, ...] = ()

    def is_valid(self, public_key: bytes, digest: bytes, signature: bytes) -> bool:
        """Return whether a signature is valid. It is verified now unless that was done in advance."""
        return (public_key, digest, signature) in self.signatures or is_valid_signature(public_key, digest, signature)


NO_PRECHECKS: Final = BlockPrechecks()
"""The value for blocks of which nothing was checked in advance."""


class Prechecker:
    """Checks the parts of blocks that do not depend on earlier blocks.

    It uses the keys, voting sets and rules of the chain, as far as ``apply_updates`` has received them.
    """

    def __init__(self, genesis: Genesis, compile_rules: Callable[[RuleInputs], Rules]) -> None:
        """compile_rules: returns the rules for records that a RuleInputs from the chain's state describes."""
        self._chain_id = chain_id_of(genesis)
        self._compile_rules = compile_rules
        self._rules = compile_rules(rule_inputs_of(genesis_state(genesis)))
        self._keys: dict[bytes, KeyEntry] = {}
        self._sets: dict[int, list[bytes]] = {}

    def check(self, task: PrecheckTask) -> PrecheckResult:
        """Verify the signatures and transactions of a task, and return the valid ones."""
        self.apply_updates(task.updates)
        claims = [claim for raw in task.sealed for claim in self._header_signatures(raw)]
        signatures = [each for each in claims if is_valid_signature(each.public_key, each.digest, each.signature)]
        return PrecheckResult(signatures, [self._check_transaction(raw) for raw in task.transactions])

    def apply_updates(self, updates: Sequence[ChainUpdate]) -> None:
        """Use new keys, voting sets and rules of the chain from now on."""
        for update in updates:
            self._keys |= {key.key_id: key.entry for key in update.keys}
            self._sets |= {voting_set.set_id: voting_set.public_keys for voting_set in update.sets}
            if update.terms is not None:
                # The auditor reports rules that this release does not have.
                with suppress(ConfigError):
                    self._rules = self._compile_rules(update.terms)

    def _header_signatures(self, raw: bytes) -> list[SignatureToVerify]:
        """Return the signatures in a block header: that of its producer, and the votes in its certificate.

        Signatures by unknown keys are left out.
        """
        try:
            sealed = decode_noncanonical(raw, SealedHeader)
        except EncodingError:
            return []
        signed = self._certificate_signatures(sealed.certificate) if sealed.certificate is not None else []
        producer = self._keys.get(sealed.header.producer_key_id)
        if producer is not None:
            signed.append(SignatureToVerify(producer.public_key, block_id_of(sealed.header), sealed.signature))
        return signed

    def _certificate_signatures(self, certificate: Certificate) -> list[SignatureToVerify]:
        """Return the votes in a certificate as signatures to verify, each with the public key of its producer."""
        digest = digest_of(self._chain_id, link_of(certificate))
        return [
            SignatureToVerify(keys[index], digest, signature)
            for part in certificate.parts
            if (keys := self._sets.get(part.set_id)) is not None
            for index, signature in zip(bitmap_indexes(part.signers), part.signatures, strict=False)
            if index < len(keys)
        ]

    def _check_transaction(self, raw: bytes) -> TransactionWithKey | None:
        """Return a transaction if it has records and is valid, else None."""
        try:
            tx = check_transaction(raw, chain_id=self._chain_id, key_of=self._keys.get, rules=self._rules)
        except LedgerError:
            return None
        return TransactionWithKey(self._keys[tx.envelope.key_id], tx) if tx.payload is None else None


class UpdateTracker:
    """Determines which keys, voting sets and rules of the chain the workers do not have yet."""

    def __init__(self) -> None:
        self._keys: dict[bytes, KeyEntry] = {}
        self._sets: set[int] = set()
        self._state: State | None = None

    def updates(self, state: State) -> ChainUpdate | None:
        """Return the keys, voting sets and rules that are new in ``state``; None if there are none."""
        previous = self._state
        self._state = state
        has_terms = previous is not None and rule_inputs_of(previous) == rule_inputs_of(state)
        if previous is not None and previous.keys is state.keys and previous.voting is state.voting and has_terms:
            return None
        keys = [KeyWithId(key_id, entry) for key_id, entry in state.keys.items() if self._keys.get(key_id) != entry]
        sets = [voting_set for voting_set in voting_sets(state) if voting_set.set_id not in self._sets]
        self._keys |= {key.key_id: key.entry for key in keys}
        self._sets |= {voting_set.set_id for voting_set in sets}
        set_keys = [VotingSetKeys(each.set_id, [p.public_key for p in each.producers]) for each in sets]
        return ChainUpdate(keys, set_keys, None if has_terms else rule_inputs_of(state))
