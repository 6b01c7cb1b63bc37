"""Removes caller and callee from the CDRs of sensitive calls, such as to helplines, before the agent stores them.

Source: docs/operate/privacy.md, "Sensitive calls".
"""

import json
from typing import Final

from ledger.errors import LedgerError
from ledgerd.agent.dead_letters.erasure import CANDIDATES_MAX, is_text, possible_parties_in
from ledgerd.cdr.platforms.base import Adapter, FoundDocument
from ledgerd.cdr.platforms.parsed_calls import PartRole, Source, SourceCall
from ledgerd.records.sensitive_calls import MARKING_FIELD, SensitiveCallDetector, is_marked, is_reduced, parse_fields

_CALLERS_TEXT: Final = frozenset({
    "call_id", "callid", "from_tag", "to_tag", "bye_from", "cseq", "headers", "privacy", "reason", "sip_reason",
    "diversion", "history_info", "referred_by", "refer_to", "replaces",
})  # fmt: skip
"""Fields of Kamailio's and OpenSIPS's CDRs that hold a telephone's own text, and never the caller or callee."""


def remove_sensitive_parties(calls: SensitiveCallDetector, adapter: Adapter, one: FoundDocument) -> FoundDocument:
    """Return a document without caller and callee if its call is sensitive, else unchanged.

    A document that cannot be read stays unchanged; ``empty_if_sensitive`` decides whether a dead letter may contain
    it.
    """
    if one.fault is not None or is_reduced(one.document) or not calls.may_occur_in(one.document):
        return one
    try:
        source = one.source or adapter.parse(one.document)
        if calls.is_sensitive(source):
            reduced = calls.remove_parties(source)
        elif _may_hide_sensitive_party(calls, source, one.document):
            # The caller writes a BYE and its reports, so only the beginning of a call decides whether it is sensitive.
            is_beginning = isinstance(source, SourceCall) or source.role is PartRole.BEGIN
            reduced = calls.remove_parties(source, marks_call=is_beginning)
        else:
            return one
        return one._replace(document=reduced.raw.encode(), source=None, prepared=b"")
    except LedgerError as error:
        return one._replace(fault=error)


def empty_if_sensitive(calls: SensitiveCallDetector, document: bytes) -> bytes:
    """Return the content that a dead letter stores: ``document``, or nothing if it may be of a sensitive call."""
    if MARKING_FIELD in document:
        fields = parse_fields(document.decode("utf-8", "replace"))
        if fields is None or is_reduced(document) or is_marked(fields):
            return b""
    return b"" if _may_name_sensitive_party(calls, document) else document


def _may_hide_sensitive_party(calls: SensitiveCallDetector, source: Source, document: bytes) -> bool:
    """Return whether a sensitive party may be in a field that the adapter does not read, e.g. a mistyped one."""
    call = source if isinstance(source, SourceCall) else source.call
    if call is not None and call.caller and call.callee:
        return False
    has_destination = call is not None and bool(call.callee or call.request_uri)
    if has_destination and (fields := parse_fields(source.raw)) is not None:
        # A caller can make its own address unreadable, and could then name a sensitive number in any header.
        own = {name: value for name, value in fields.items() if name not in _CALLERS_TEXT}
        document = json.dumps(own, default=str).encode()
    return _may_name_sensitive_party(calls, document)


def _may_name_sensitive_party(calls: SensitiveCallDetector, document: bytes) -> bool:
    """Return whether a sensitive party may occur anywhere in a document; True if that cannot be known."""
    if not (calls.parties or calls.prefixes):
        return False
    found = possible_parties_in(document, calls.region)
    return not is_text(document) or len(found) > CANDIDATES_MAX or any(map(calls.is_listed_party, found))
