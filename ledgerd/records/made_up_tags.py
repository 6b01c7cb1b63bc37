"""Keeps the tags of a sensitive call out of the vault if an adapter or a mapping made them up, often from the parties.

The From tag is part of the call's identity, so it stays in the replacing document until the record's key is known. The
vault's copy then has a stand-in with the call's commitment, from which the same record can be built again.

Source: docs/operate/privacy.md, "Sensitive calls".
"""

import re
from typing import Final

from msgspec.structs import replace

from ledger.cdr import CALL_COMMITMENT_BYTES, call_commitment
from ledgerd.cdr.platforms.parsed_calls import SourceCall
from ledgerd.records.sensitive_calls import with_stored_values

_PLATFORMS_WITH_OPAQUE_TAGS: Final = frozenset({
    "cucm-cdr", "freeswitch", "freeswitch-xml", "hep", "kamailio", "kamailio-acc", "opensips", "radius",
})  # fmt: skip
"""Their tags are those of SIP, or consist of IDs and times."""
_STAND_IN: Final = re.compile(rf"\0known as ([0-9a-f]{{{2 * CALL_COMMITMENT_BYTES}}}) ([0-9]+)")
"""Has the commitment, and the CSeq for which it holds."""
_GROUP: Final = "removed"


def has_stand_in(call: SourceCall) -> bool:
    """Return whether a call was read from a vault that does not have its From tag."""
    return call.is_sensitive and _STAND_IN.fullmatch(call.from_tag) is not None


def with_tag_of(recorded: SourceCall, resent: SourceCall) -> SourceCall:
    """Return a call from the vault with its From tag, which is that of any call with the same record key."""
    return replace(recorded, from_tag=resent.from_tag) if has_stand_in(recorded) else recorded


def as_stored_in_vault(call: SourceCall, record_key: bytes) -> SourceCall:
    """Return a call with the values of its private fields. record_key: as in ``call_commitment``. Raises FieldError."""
    # Asterisk's group is the caller's channel. Those that begin with NUL name no party.
    group = call.group if call.group[:1] in {"", "\0"} else _GROUP
    # The Call-ID is stored in any case.
    may_name_party = group != call.group or bool({call.from_tag, call.to_tag} - {"", call.call_id})
    if not (call.is_sensitive and may_name_party) or call.platform in _PLATFORMS_WITH_OPAQUE_TAGS:
        return call
    known_as = kept_commitment(call, call) or call_commitment(record_key, call.call_id, call.from_tag, call.invite_cseq)
    stand_in = f"\0known as {known_as.hex()} {call.invite_cseq}"
    raw = with_stored_values(call.raw, from_tag=stand_in, to_tag="", group=group)
    return replace(call, from_tag="", to_tag="", raw=raw)


def kept_commitment(side: SourceCall, source: SourceCall) -> bytes:
    """Return the commitment in a stand-in; empty if there is none, or if ``side`` has an identity of its own."""
    kept = _STAND_IN.fullmatch(side.from_tag) if side.is_sensitive else None
    is_same_call = kept is not None and (side.call_id, str(side.invite_cseq)) == (source.call_id, kept[2])
    return bytes.fromhex(kept[1]) if kept and is_same_call else b""
