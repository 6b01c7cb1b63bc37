"""Builds the record of an ordinary Kamailio CDR in C, with the same result as ``intake.cdr.builder.build_record``."""

from __future__ import annotations

from typing import Final, get_args

import msgspec

from ledger.batch_crypto import hmac_each
from ledger.cdr import CALL_COMMITMENT_BYTES, CallRecord, QualityMethod
from ledger.codec import decode_noncanonical
from ledger.commitment import PrivateField, PrivateName, PrivatePart, party_commitment
from ledgerd.intake.cdr.builder import BuiltRecord, CarrierProfile, fit_protocol_version
from ledgerd.intake.cdr.kamailio_records import COMMITMENT_HEADER, Drafter, DraftRecord, record_heads

_NAMES: Final[tuple[PrivateName, ...]] = get_args(PrivateName)


class OrdinaryCdrBuilder:
    """Builds records with one profile. Only one thread may use it."""

    def __init__(self, profile: CarrierProfile) -> None:
        self.profile = profile
        self._drafter = Drafter(profile, QualityMethod.RTPENGINE_10)
        self._heads = record_heads(profile)

    def build(self, document: object, salts: list[bytes], version: int) -> BuiltRecord | None:
        """Return the record of a decoded CDR; None if it needs the general parser, or the C module is missing.

        salts, version: as in ``build_record``.
        """
        text = _encode_texts(document)
        if text is None or self.profile.sensitive.may_occur_in(text):
            return None
        (fields,) = self._drafter.draft([text], [])
        if fields is None:
            return None
        # The C code returns plain tuples.
        draft = DraftRecord(*fields)
        private = PrivatePart(list(map(PrivateField, _NAMES, salts, draft.private)))
        (known_as,) = hmac_each(self.profile.record_key, b"", [draft.known_as], CALL_COMMITMENT_BYTES)
        item = self._heads[draft.leg] + party_commitment(private) + COMMITMENT_HEADER + known_as + draft.tail
        record = decode_noncanonical(item, CallRecord)
        return BuiltRecord(fit_protocol_version(record, version), private, [])


def _encode_texts(document: object) -> bytes | None:
    """Return a document as JSON; None unless it is an object whose values are all valid texts."""
    if not isinstance(document, dict) or set(map(type, document.values())) != {str}:
        return None
    try:
        return msgspec.json.encode(document)
    except UnicodeError:
        return None
