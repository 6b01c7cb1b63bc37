"""Erases dead letters: those of a caller or callee, of a month, or past their retention period.

Dead letters are not encrypted, and some cannot be parsed. A dead letter therefore matches a party if its adapter finds
it as caller or callee, or if the party's number or address occurs anywhere in the text. It matches a month by the begin
of its call, or else by the day on which it arrived. Unclear cases are left to the operator.

A dispute hold protects the data of disputed calls from erasure. A dead letter under such a hold is marked in the file,
and erased when the hold is released.

Source: docs/operate/privacy.md, "Erase personal data".
"""

import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final, NamedTuple, Protocol

from ledger.errors import EncodingError
from ledgerd.agent.dead_letters.queue import DeadLetterQueue, QueueEvent
from ledgerd.agent.dead_letters.unbilled_calls import CountingQueue
from ledgerd.cdr.mentions import DIGITS_MIN, MentionFinder, searchable_text
from ledgerd.cdr.numbers import find_callee, normalize_party
from ledgerd.cdr.platforms.base import TIME_MS_MAX, Adapter
from ledgerd.cdr.platforms.parsed_calls import SourceCall
from ledgerd.records.sensitive_calls import parse_stored
from ledgerd.records.vault.dispute_holds import ActiveHoldTargets
from ledgerd.records.vault.key_files import month_of
from ledgerd.records.vault.private_parts import LoggedErasure
from ledgerd.records.vault.retention import Retention
from ledgerd.records.vault.vault import Vault

CANDIDATES_MAX: Final = 2_000
"""The most texts in an unreadable document that are compared with the callers and callees under a dispute hold. If more
texts could be a party, any hold on a party or record protects the document."""

AS_PARTY: Final = "the subject is the caller or callee"
AS_TEXT: Final = "the document contains the subject's number or name"
BY_CALL: Final = "the call was made in that period"
BY_ARRIVAL: Final = "received in that period; the call's time is unreadable"
UNCERTAIN_SHORT_MATCH: Final = "possible match, but the matching text is too short to be certain"
UNCERTAIN_NOT_TEXT: Final = "the document is not text and cannot be searched"
UNCERTAIN_CALL_TIME: Final = "received after that period; the call's time is unreadable"

_NUMBER: Final = re.compile(r"\+?[0-9]{6,15}", re.ASCII)
_URI: Final = re.compile(r"(?:sips?|tel):[^\s\"'<>,;\\]{1,256}", re.ASCII)
_SIP: Final = re.compile(r"sip:([^@]+)@(.+)", re.ASCII | re.DOTALL)

SubjectOf = Callable[[str], bytes]
"""Returns the keyed hash of a caller or callee, as ``VaultEraser.party_hash`` does."""


class ParsedDeadLetter(NamedTuple):
    """The document of a dead letter, with its caller and callee and the month of its call, as far as they are known."""

    document: bytes
    taken_ms: int
    """The time at which the document arrived."""
    parties: frozenset[str] | None
    """The caller and the callee, as normalized in the vault, without an unknown one; None if both are unknown."""
    pair: tuple[str, str]
    """The caller, then the callee, each empty if unknown."""
    month: str | None
    """The month of its call; None if unknown."""

    @property
    def arrival_month(self) -> str | None:
        """Return the month in which the document arrived (``2026-11``); None if the time is invalid."""
        return _month_of(self.taken_ms)


class DocumentParser:
    """Parses dead letters with the adapters of the agent that wrote them."""

    def __init__(self, adapters: Mapping[int, Adapter], region: str = "") -> None:
        """adapters: the adapter for each kind of document. region: the country of national numbers."""
        self.adapters = adapters
        self.region = region

    def parse(self, kind: int, document: bytes, taken_ms: int) -> ParsedDeadLetter:
        """Parse a document for its parties and the time of its call; never fails, whatever the bytes."""
        unknown = ParsedDeadLetter(document, taken_ms, None, ("", ""), None)
        adapter = self.adapters.get(kind)
        if adapter is None:
            return unknown
        try:
            source = parse_stored(adapter, document)
        except EncodingError, ArithmeticError, LookupError, TypeError, ValueError:
            # This includes errors of the adapter, which may be the reason for the dead letter.
            return unknown
        call = source if isinstance(source, SourceCall) else source.call
        if call is None:
            return unknown
        called = find_callee(call.callee, call.request_uri, self.region)
        caller, callee = (normalize_party(text, self.region) if text else "" for text in (call.caller, called))
        parties = frozenset({caller, callee} - {""})
        return ParsedDeadLetter(
            document, taken_ms, parties or None, (caller, callee), _month_of(call.setup_ms or call.end_ms)
        )


class ErasureMatch(NamedTuple):
    """Why an erasure target matches a document, and whether that is sure or only possible."""

    is_sure: bool
    why: str


class ErasureTarget(Protocol):
    """Decides which documents to erase: those of a party, of a month, or past their retention period."""

    def match(self, parsed: ParsedDeadLetter) -> ErasureMatch | None:
        """Return how a document matches this target, None if it does not."""


class PartyTarget:
    """Matches the documents of one caller or callee."""

    def __init__(self, party: str) -> None:
        """party: the caller or callee, as normalized by ``ledgerd.cdr.numbers``."""
        self._party = party
        self._finder = MentionFinder(party)
        strong, weak = _search_texts(party)
        self._strong = [needle.lower().encode("utf-8", "surrogateescape") for needle in strong]
        self._weak = [needle.lower().encode("utf-8", "surrogateescape") for needle in weak]

    def match(self, parsed: ParsedDeadLetter) -> ErasureMatch | None:
        """Return how the party occurs in a document: as caller or callee, or in its text; None if it does not.

        If the document cannot be read, the match may be unsure, and the operator decides.
        """
        if parsed.parties is not None and self._party in parsed.parties:
            return ErasureMatch(is_sure=True, why=AS_PARTY)
        if parsed.parties is not None and self._finder.is_searchable:
            return ErasureMatch(is_sure=True, why=AS_TEXT) if self._finder.find(parsed.document) else None
        text = searchable_text(parsed.document).lower()
        if any(needle in text for needle in self._strong):
            return ErasureMatch(is_sure=True, why=AS_TEXT)
        if parsed.parties is not None:
            return None
        if any(needle in text for needle in self._weak):
            return ErasureMatch(is_sure=False, why=UNCERTAIN_SHORT_MATCH)
        return None if is_text(parsed.document) else ErasureMatch(is_sure=False, why=UNCERTAIN_NOT_TEXT)


@dataclass(frozen=True, slots=True)
class MonthTarget:
    """Matches the documents of one month, ``2026-11``."""

    period: str

    def match(self, parsed: ParsedDeadLetter) -> ErasureMatch | None:
        """Return how a document matches: its call took place in this month; None if not.

        If the time of the call is unknown, the month in which the document arrived counts instead. If the document
        arrived in a later month, the match is unsure, because its call may have been in this month.
        """
        if parsed.month is not None:
            return ErasureMatch(is_sure=True, why=BY_CALL) if parsed.month == self.period else None
        if parsed.arrival_month == self.period:
            return ErasureMatch(is_sure=True, why=BY_ARRIVAL)
        is_later = parsed.arrival_month is None or parsed.arrival_month > self.period
        return ErasureMatch(is_sure=False, why=UNCERTAIN_CALL_TIME) if is_later else None


@dataclass(frozen=True, slots=True)
class RetentionTarget:
    """Matches the documents past their retention period at ``now_ms``."""

    retention: Retention
    now_ms: int

    def match(self, parsed: ParsedDeadLetter) -> ErasureMatch | None:
        """Return how a document matches: its month is past the retention period; None if not.

        The month is that of the call or, if that is unknown, of the document's arrival.
        """
        month = parsed.month or parsed.arrival_month
        if month is None or not self.retention.has_expired(month, self.now_ms):
            return None
        return ErasureMatch(is_sure=True, why=BY_CALL if parsed.month else BY_ARRIVAL)


class ActiveHolds:
    """Checks whether dispute holds protect dead letters from erasure."""

    def __init__(self, now: ActiveHoldTargets, subject_of: SubjectOf, region: str = "") -> None:
        self._now = now
        self._subject_of = subject_of
        self._region = region

    def keeps(self, parsed: ParsedDeadLetter) -> bool:
        """Return whether a dispute hold protects a document.

        A hold covers a month, a caller or callee, or a record. A hold on a record protects every document that may have
        the record's caller and callee. If a document is unreadable, every phone number or address in its text is taken
        for a caller or callee.
        """
        now = self._now
        if (parsed.month or parsed.arrival_month) in now.periods:
            return True
        if not (now.subjects or now.calls):
            return False
        if parsed.parties is not None:
            # If the document does not name a party, it may be anybody.
            caller, callee = (self._subject_of(party) if party else None for party in parsed.pair)
            return bool({caller, callee} & now.subjects) or any(
                caller in {None, held[0]} and callee in {None, held[1]} for held in now.calls
            )
        candidates = possible_parties_in(parsed.document, self._region)
        if len(candidates) > CANDIDATES_MAX:
            return True
        found = {self._subject_of(party) for party in candidates}
        return bool(found & now.subjects) or any(caller in found and callee in found for caller, callee in now.calls)


@dataclass(slots=True)
class ErasureResult:
    """The result of erasing dead letters, by id.

    Attributes:
        shredded: erased, each with the reason why it matched.
        held: protected by a dispute hold; erased when the hold is released.
        undecided: to be decided by the operator, each with the reason.
    """

    shredded: dict[str, str] = field(default_factory=dict)
    held: dict[str, str] = field(default_factory=dict)
    undecided: dict[str, str] = field(default_factory=dict)


def find_letters(
    letters: DeadLetterQueue, reader: DocumentParser, target: ErasureTarget, held: ActiveHolds
) -> ErasureResult:
    """Return which open dead letters would be erased, without erasing them. Raises StoreError."""
    report = ErasureResult()
    for letter in letters:
        readings = _parse_letter(letters, letter, reader)
        found = [one for one in map(target.match, readings) if one is not None]
        if not found:
            continue
        best = max(found, key=lambda one: one.is_sure)
        if not best.is_sure:
            report.undecided[letter.id] = best.why
        elif any(map(held.keeps, readings)):
            report.held[letter.id] = best.why
        else:
            report.shredded[letter.id] = best.why
    return report


def erase_letters(
    letters: DeadLetterQueue, reader: DocumentParser, target: ErasureTarget, held: ActiveHolds, *, now_ms: int
) -> ErasureResult:
    """Erase the open dead letters that match, and mark those among them that a dispute hold protects.

    The contents of all closed dead letters that are still in the file are erased, too, whether they match or not.
    Durable on return. Raises StoreError.
    """
    report = find_letters(letters, reader, target, held)
    letters.add([QueueEvent("due", id_, now_ms) for id_ in report.held if not letters.is_erasure_due(id_)])
    letters.erase(list(report.shredded), now_ms)
    return report


def erase_letters_after_hold(
    letters: DeadLetterQueue, reader: DocumentParser, held: ActiveHolds, *, now_ms: int
) -> list[str]:
    """Erase the dead letters that were kept only because of a dispute hold, if no hold protects them any more.

    Returns their ids. Raises StoreError.
    """
    gone = [
        letter.id
        for letter in letters
        if letters.is_erasure_due(letter.id) and not any(map(held.keeps, _parse_letter(letters, letter, reader)))
    ]
    if gone:
        letters.erase(gone, now_ms)
    return gone


def erase_expired_letters(spool: Path, reader: DocumentParser, vault: Vault, now_ms: int) -> int:
    """Erase the dead letters in ``spool`` that are past the retention period; return how many.

    Dead letters under a dispute hold stay. Dead letters that should have been erased when their hold was released, but
    were not because of a crash, are erased now. Raises StoreError.
    """
    letters = CountingQueue(spool, reader.adapters, vault)
    erasure = vault.erasure
    try:
        held = ActiveHolds(erasure.holds.active_targets(), erasure.party_hash, reader.region)
        count = len(erase_letters_after_hold(letters, reader, held, now_ms=now_ms))
        retention = erasure.retention
        if retention is None:
            return count
        over = list(find_letters(letters, reader, RetentionTarget(retention, now_ms), held).shredded)
        if over:
            letters.erase(over, now_ms)
        return count + len(over)
    finally:
        letters.close()


def _parse_letter(letters: DeadLetterQueue, letter: QueueEvent, reader: DocumentParser) -> list[ParsedDeadLetter]:
    """Return the parsed documents of a dead letter: as it arrived and, if there is one, as corrected."""
    return [reader.parse(letter.kind, document, letter.time_ms) for document in letters.documents_of(letter.id)]


def _search_texts(party: str) -> tuple[list[str], list[str]]:
    """Return search texts that prove a party's presence, and texts that only suggest it."""
    address = _SIP.fullmatch(party)
    if address:
        return [f"{address[1]}@{address[2]}"], [address[1]]
    number, has_extension, _ = party.partition(";ext=")
    if party.startswith("tel:"):
        number = party[len("tel:") :].partition(";")[0]
    digits = "".join(character for character in number if character in "0123456789")
    if len(digits) < DIGITS_MIN or len(digits) < len(number.lstrip("+")):
        # This is a short number, or no number at all.
        return ([], [number]) if len(number) < DIGITS_MIN else ([number], [])
    national = _national_digits(number) or digits
    # Many callers share a company's number, and only differ in the extension.
    return ([], [national]) if has_extension else ([national], [])


def _national_digits(number: str) -> str:
    """Return the national digits of an E.164 number, which all notations share; empty if unknown."""
    import phonenumbers as library

    try:
        found = str(library.parse(number).national_number)
    except library.NumberParseException:
        return ""
    return found if len(found) >= DIGITS_MIN else ""


def possible_parties_in(document: bytes, region: str) -> set[str]:
    """Return the texts in a document that could be a party, normalized as in the vault."""
    text = searchable_text(document).decode("utf-8", "surrogateescape")
    found: set[str] = set()
    for written in dict.fromkeys([*_NUMBER.findall(text), *_URI.findall(text)]):
        found.add(normalize_party(written, region))
        if written.isdecimal():
            found.add(normalize_party("+" + written, region))
        if len(found) > CANDIDATES_MAX:
            break
    return found


def is_text(document: bytes) -> bool:
    """Return whether a document can be searched as text."""
    try:
        document.decode("utf-8")
    except UnicodeDecodeError:
        return False
    return True


def _month_of(time_ms: int) -> str | None:
    return month_of(time_ms) if 0 < time_ms < TIME_MS_MAX else None


class ErasedDataTarget:
    """Matches documents that should no longer exist, because a vault's log lists their data as erased.

    It matches the documents of calls in erased months and, if a party is given, of this erased caller or callee.
    """

    def __init__(self, log: Sequence[LoggedErasure], party: str = "", *, includes_later: bool = False) -> None:
        """log: erasures, the oldest first.

        party: a caller or callee that was erased, to search for; the log does not say who that was.
        includes_later: also match the party's documents that arrived after the last erasure.
        """
        self._at = {one.what: one.time_ms for one in log}
        """The latest erasure of each month; under the empty key, that of a caller or callee."""
        self._subject = PartyTarget(party) if party else None
        if includes_later:
            self._at.pop("", None)

    def match(self, parsed: ParsedDeadLetter) -> ErasureMatch | None:
        """Return how a document matches: it is of the party or month, and arrived before their erasure; None if not."""
        month = parsed.month or parsed.arrival_month
        if month is not None and parsed.taken_ms <= self._at.get(month, -1):
            return ErasureMatch(is_sure=True, why=BY_CALL if parsed.month else BY_ARRIVAL)
        if self._subject is None or parsed.taken_ms > self._at.get("", parsed.taken_ms):
            return None
        return self._subject.match(parsed)
