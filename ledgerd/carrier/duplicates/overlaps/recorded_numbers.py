"""Reads the numbers of recorded calls from the chains' vaults, because hashes of different slots cannot be compared.

Source: docs/operate/duplicates.md, "The review".
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Collection, Sequence
from typing import NamedTuple

from ledger.errors import StoreError
from ledgerd.base.runtime.clock import now_ms
from ledgerd.carrier.duplicates.fingerprints import Digits, FingerprintKeys, hash_numbers
from ledgerd.carrier.routed_calls.fingerprint import NUMBER_SLOT_BITS, Fingerprint
from ledgerd.intake.cdr.numbers import DIGITS_MIN
from ledgerd.intake.cdr.trunks.number_formats import dial_string


class RecordedParties(NamedTuple):
    """The parties of a record, as its CDR had them."""

    setup_ms: int
    caller: str
    callee: str


class PartyReader(NamedTuple):
    """Reads the parties of one chain's records."""

    read_parties: Callable[[Collection[int]], list[RecordedParties]]
    """Returns those of the records with some setup times that are in an account. Raises StoreError."""
    has_caught_up: Callable[[int], bool]
    """Returns whether the accounts have the calls that the chain had been given by a time."""


class FoundNumbers(NamedTuple):
    """The numbers of some CDRs."""

    digits: dict[Fingerprint, Digits]
    is_final: bool
    """False if the others may still be on their way to an account, or on a chain that cannot be read now."""


class RecordedNumbers:
    """A record has the numbers of a CDR if it has its setup time, and they give its hashes. Methods block."""

    def __init__(self, readers: Callable[[], list[PartyReader]], keys: FingerprintKeys) -> None:
        self._readers, self._keys = readers, keys
        self._missed_ms: dict[int, int] = {}
        """By the hash of a set of CDRs, when it was first looked for in vain."""

    def find(self, cdrs: Collection[Fingerprint]) -> FoundNumbers:
        """Return the numbers of those CDRs whose records still have them."""
        chains = self._readers()
        digits = self._read(chains, cdrs).digits
        if not (missing := frozenset(cdrs).difference(digits)):
            return FoundNumbers(digits, is_final=True)
        missed_ms = self._missed_ms.setdefault(hash(missing), now_ms())
        ready = [chain for chain in chains if chain.has_caught_up(missed_ms)]
        late = self._read(ready, missing)
        is_final = len(late.digits) == len(missing) or (late.is_final and len(ready) == len(chains))
        return FoundNumbers(digits | late.digits, is_final)

    def _read(self, chains: Sequence[PartyReader], cdrs: Collection[Fingerprint]) -> FoundNumbers:
        digits, is_final = dict[Fingerprint, Digits](), True
        for chain in chains:
            if wanted := [cdr for cdr in cdrs if cdr not in digits]:
                try:
                    digits |= self._match(wanted, chain.read_parties({cdr.setup_ms for cdr in wanted}))
                except StoreError:
                    is_final = False
        return FoundNumbers(digits, is_final)

    def _match(self, cdrs: Sequence[Fingerprint], records: Sequence[RecordedParties]) -> dict[Fingerprint, Digits]:
        calls = [((_last_digits(each.callee), _last_digits(each.caller)), each.setup_ms) for each in set(records)]
        hashes = hash_numbers(self._keys, [(digits, setup_ms >> NUMBER_SLOT_BITS) for digits, setup_ms in calls])
        by_caller = defaultdict[tuple[int, int], dict[int, Digits]](dict)
        for (digits, setup_ms), (called, caller) in zip(calls, hashes, strict=True):
            by_caller[setup_ms, called] |= {0: (digits[0], ""), caller: digits}
        return {cdr: own.get(cdr.caller, own[0]) for cdr in cdrs if (own := by_caller.get((cdr.setup_ms, cdr.called)))}


def _last_digits(party: str) -> str:
    return number[-DIGITS_MIN:] if len(number := dial_string(party)) >= DIGITS_MIN else ""
