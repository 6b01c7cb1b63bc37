"""Adds references to records, by which the partner at the other end of a call finds its own record of that call.

Source: docs/connect/agent.md, "Calls with partners".
"""

import re
import secrets
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import lru_cache
from typing import Any, ClassVar, Final, NamedTuple

import msgspec

from ledger.cdr import CallRecord, LinkedRecord, StreamRecord
from ledger.partner_references import (
    LINK_BYTES,
    UNKNOWN_ORIGIN,
    ReferencedCall,
    ReferenceSecret,
    ReferenceTokens,
    caller_prefix,
    compute_reference_tokens,
    make_references,
    secret_for_references,
)
from ledger.util.time_units import DAY_MS
from ledgerd.cdr.platforms.parsed_calls import SourceCall
from ledgerd.cdr.possible_callers import checked_caller_prefix
from ledgerd.cdr.trunks.call_sides import CallSides
from ledgerd.cdr.trunks.declarations import (
    TrunkDeclaration,
    TrunkRule,
    rules_of_assignments,
    rules_of_declaration,
)
from ledgerd.cdr.trunks.matching import MatchedTrunks, TrunkMatcher
from ledgerd.records.partners.account_tags import ACCOUNT_TAG_BYTES, account_tag
from ledgerd.records.partners.day_keys import key_of_day

_TRANSIT_SEPARATOR: Final = ">"
LINKS_SINCE_VERSION: Final = 2
"""The first version of the protocol whose records have partner references."""

_ANNOUNCEMENT: Final = re.compile(r'announcement"\s*:\s*"([0-9a-f]{32})"', re.ASCII | re.IGNORECASE)
"""Matches the id with which a call was announced to the called carrier before it arrived.

It is in a JSON field whose name ends with ``announcement``, such as ``sip_h_X-Call-Announcement``. Quotes in a caller's
text are escaped in JSON, so it cannot imitate such a field. It could in XML, and it could imitate XML in JSON."""
_XML_ANNOUNCEMENT: Final = re.compile(r"announcement>([0-9a-f]{32})<", re.ASCII | re.IGNORECASE)
_XML_STARTS: Final = ("<", '"<', '{"call":["<')
"""How a CDR in XML begins: alone, as a JSON string, and joined with quality reports."""


class CallPartners(NamedTuple):
    """The partners of a call."""

    first: str = ""
    """The partner at the other end; for a transit call, the one that it came from. Empty if there is none."""
    onward: str = ""
    """The partner that a transit call went to; empty for other calls."""
    is_ambiguous: bool = False
    """A second partner matches, but the configuration does not say which end each of them is at."""


class Partner(NamedTuple):
    """Another carrier, and the trunks by which its calls are recognised."""

    member_id: str
    trunks: tuple[TrunkRule, ...]


def join_partners(names: Iterable[str]) -> str:
    """Return the value for ``SourceCall.partner``: a call's partner, or ``FROM>TO`` for a transit call."""
    return _TRANSIT_SEPARATOR.join(filter(None, names))


def parse_all_trunks(
    carrier: str, tables: Mapping[str, Mapping[str, Any]], declared: Mapping[str, TrunkDeclaration]
) -> PartnerReferences:
    """Return what recognises all partners and the carrier's own trunks, without keys. Raises ConfigError."""
    # Where a field does not say which side it describes, the first match counts, so the carrier's own come last.
    partners = sorted(parse_partners(tables, declared), key=lambda partner: partner.member_id == carrier)
    return PartnerReferences(tuple(partners), (), carrier=carrier)


def parse_partners(
    tables: Mapping[str, Mapping[str, Any]], declared: Mapping[str, TrunkDeclaration] | None = None
) -> tuple[Partner, ...]:
    """Return the partners in tables ``[partners.MEMBER]`` and in declared trunks. Raises ConfigError."""
    rules = {partner: rules_of_assignments(partner, table) for partner, table in tables.items()}
    for name, trunk in (declared or {}).items():
        rules.setdefault(trunk.partner, []).extend(rules_of_declaration(name, trunk))
    return tuple(Partner(partner, tuple(own)) for partner, own in rules.items())


@dataclass(frozen=True, slots=True)
class PartnerReferences:
    """Recognizes calls with partners, and adds the references by which a partner finds its record of the same call.

    Attributes:
        is_for_all: records of calls without a partner get a random reference, so that nobody can count calls with
            partners.
        carrier: the name under which ``partners`` has the carrier's own trunks; empty if it has none.
        tags_accounts: whether references begin with ``account_tag``.
        call_secret: for ``derive_call_ids``; the same on all of a carrier's chains.
    """

    partners: tuple[Partner, ...]
    links: tuple[ReferenceSecret, ...]
    is_for_all: bool = False
    carrier: str = ""
    tags_accounts: bool = False
    call_secret: bytes = field(default=b"", repr=False)
    matcher: TrunkMatcher = field(init=False, compare=False, repr=False)
    links_by_partner: dict[str, list[ReferenceSecret]] = field(init=False, compare=False, repr=False)
    do_trunks_decide: ClassVar[bool] = False
    """Whether the trunks are expected to show the direction of each call. Otherwise its leg may."""

    def __post_init__(self) -> None:
        rules = [rule for partner in self.partners for rule in partner.trunks]
        object.__setattr__(self, "matcher", TrunkMatcher(rules, self.carrier))
        object.__setattr__(self, "links_by_partner", {})
        for link in self.links:
            self.links_by_partner.setdefault(link.member_id, []).append(link)

    def partner_of(self, call: SourceCall) -> str:
        """Return the value for ``SourceCall.partner``: the call's partner, or ``FROM>TO`` for a transit call."""
        return join_partners(self.partners_of(call)[:2])

    def partners_of(self, call: SourceCall) -> CallPartners:
        """Return the partners at the ends of a call."""
        if call.partner:
            first, _, onward = call.partner.partition(_TRANSIT_SEPARATOR)
            return CallPartners(first, onward)
        return self.find_partners(CallSides.of_call(call))

    def find_partners(self, sides: CallSides) -> CallPartners:
        """Return the partners at the ends of a call. Of trunks that tie, the first counts."""
        matched = self.match(sides)
        first, onward, *_ = *dict.fromkeys(trunk.rule.partner for trunk in matched.trunks), "", ""
        return CallPartners(first, onward, matched.is_ambiguous or any(trunk.rivals for trunk in matched.trunks))

    def match(self, sides: CallSides) -> MatchedTrunks:
        """Return the trunks of a call."""
        return self.matcher.match(sides)

    def partners_at(self, address: str) -> list[str]:
        """Return the partners that have a trunk at an IP address, that of the narrowest network first."""
        return [rule.partner for rule in self.matcher.rules_at(address)]

    def add_references(
        self,
        records: Sequence[CallRecord],
        record_keys: Sequence[bytes],
        calls: Sequence[SourceCall],
        called: Sequence[bytes],
        callers: Sequence[bytes] = (),
        *,
        mark_of: Callable[[int], bytes] | None = None,
    ) -> list[CallRecord]:
        """Return the records, with partner references if there is an agreement with the partner.

        called, callers: callee and caller of each call, as normalized by ``cdr.numbers``. ``callers`` is only
        needed if the chain's partner references include the first digits of the caller's number.
        mark_of: returns the route mark of a record, given its index. Only accounts have marks.
        """
        groups = defaultdict[tuple[str, int], list[tuple[int, ReferencedCall]]](list)
        routed = {call.partner: call for call in calls if call.partner}
        members = {partner: self.partners_of(call).first for partner, call in routed.items()}
        # On a shared chain, the partner must arrive at the same origin, whichever release it runs.
        origin_of = checked_caller_prefix if self.tags_accounts else caller_prefix
        origins = {caller: origin_of(caller.decode("utf-8", "replace")) for caller in set(callers)}
        for place, call in enumerate(calls):
            if member_id := members[call.partner] if call.partner else self.partners_of(call).first:
                number = called[place].decode() if called[place][:1] == b"+" else ""
                origin = origins[callers[place]] if callers and not call.is_sensitive else UNKNOWN_ORIGIN
                referenced = ReferencedCall(call.setup_ms, call.call_id, number, announcement_id(call.raw), origin)
                groups[member_id, call.setup_ms // DAY_MS].append((place, referenced))
        made: dict[int, bytes] = {}
        for (member_id, day), group in groups.items():
            link = secret_for_references(self.links_by_partner.get(member_id, ()), member_id, day)
            if link is not None:
                places, known = zip(*group, strict=True)
                names = [(record_keys[place], referenced.setup_ms) for place, referenced in group]
                key = key_of_day(link, day)
                tokens = compute_reference_tokens(key, known)
                if self.tags_accounts and mark_of is not None:
                    tokens = [
                        ReferenceTokens(own.call, mark_of(place), own.number, own.origin)
                        for place, own in zip(places, tokens, strict=True)
                    ]
                references = make_references(key, names, tokens)
                if self.tags_accounts:
                    tag = account_tag(member_id)
                    references = [tag + each[ACCOUNT_TAG_BYTES:] for each in references]
                made |= zip(places, references, strict=True)
        if self.is_for_all:
            bare = (place for place, record in enumerate(records) if place not in made and not _has_reference(record))
            made |= {place: secrets.token_bytes(LINK_BYTES) for place in bare}
        return [
            with_reference(record, made[place]) if place in made else record for place, record in enumerate(records)
        ]


@lru_cache(maxsize=1)  # The sides of a call follow each other.
def announcement_id(document: str) -> str:
    """Return the id of the message that announced a CDR's call to the called carrier; empty if there was none."""
    # Several times as fast as the search for a pattern that ignores case.
    if "announcement" not in document.lower():
        return ""
    if document.startswith(_XML_STARTS):
        # FreeSWITCH escapes its variables, but not always the caller's name that follows them.
        found = _XML_ANNOUNCEMENT.search(document.partition("</variables>")[0])
    else:
        found = _ANNOUNCEMENT.search(document)
    return found[1].lower() if found else ""


def _has_reference(record: CallRecord) -> bool:
    return isinstance(record, LinkedRecord) and any(record.link)


def with_reference(record: CallRecord, link: bytes) -> CallRecord:
    """Return a record with a link, in place of any other."""
    if isinstance(record, StreamRecord):
        # A streaming session has no partner.
        return record
    if isinstance(record, LinkedRecord):
        return msgspec.structs.replace(record, link=link)
    fields: list[Any] = [*msgspec.structs.astuple(record)[1:], link]
    return LinkedRecord(2, *fields)
