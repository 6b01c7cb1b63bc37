"""Removes caller and callee from sensitive calls, such as those of doctors and helplines, before they are stored.

A call is sensitive if one of its parties is in the carrier's list, or if its CDR has a field ``sensitive``. The rest of
the call is written as a new document, which replaces the platform's in spool, vault and dead letters.

Source: docs/operate/privacy.md, "Sensitive calls".
"""

import re
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Final, Literal, cast

import msgspec
from msgspec.structs import replace

from ledger.cdr import Leg
from ledger.errors import ConfigError, EncodingError, LedgerError
from ledger.util.time_units import MINUTE_MS
from ledgerd.cdr.channels.kept_names import as_kept_channels
from ledgerd.cdr.channels.rows import read_channel_row
from ledgerd.cdr.emergency import is_emergency_call
from ledgerd.cdr.numbers import normalize_party
from ledgerd.cdr.platforms.amended_rows import is_amended, read_amended
from ledgerd.cdr.platforms.base import Adapter, decode_or_none
from ledgerd.cdr.platforms.fields import UNSET, decode_object
from ledgerd.cdr.platforms.freeswitch.encodings import parse_json_or_xml_cdr
from ledgerd.cdr.platforms.leg_direction import is_unbridged_leg, leg_direction
from ledgerd.cdr.platforms.parsed_calls import Source, SourceCall, SourcePart
from ledgerd.cdr.trunks.call_numbers import NumberReader
from ledgerd.cdr.trunks.call_sides import CallSides, is_outgoing_leg, parse_cdr
from ledgerd.records.partners.pair_linker import PairLinker
from ledgerd.records.partners.partner_references import PartnerReferences, announcement_id

PRICE_STEP_MS: Final = 900_000
"""Prices change at full hours of local time, and time zones differ from UTC by multiples of a quarter of an hour."""
MARKING_FIELD: Final = b"sensitive"
"""Name of the CDR field with which a platform marks a sensitive call."""
_UNMARKED: Final = frozenset({"", "0", "no", "n", "false", "off", "null", "none", *UNSET})
_HEADERS: Final = re.compile("header", re.IGNORECASE)
"""Matches the names of objects in which platforms copy a request's headers."""
_PREFIX: Final = re.compile(r"\+[1-9][0-9]{1,13}", re.ASCII)
_REDUCED: Final = b'{"sensitive_call":'
_FIELDS_OF_1_2: Final = SourceCall.__struct_fields__.index("is_attempt")


Extent = Literal["", "incoming", "outgoing", "one_sided"]
"""What the discarded CDR described: one leg that has a second CDR, or a call with only one known trunk. Empty for a
call with both its ends, and if that is unknown."""


class _ReducedDocument(msgspec.Struct, forbid_unknown_fields=True):
    """The document that replaces the platform's CDR of a sensitive call."""

    sensitive_call: SourceCall | None
    part: SourcePart | None = None
    """Set instead of ``sensitive_call`` if the platform's document describes only a part of a call."""
    announcement: str = ""
    """Id by which the call was announced to the partner, see ``ledgerd.records.partners.partner_references``."""
    extent: Extent = ""
    pair_ends: str = ""
    """The members at the call's ends, by a node's trunks. It is no part of the hash that identifies a resent CDR."""
    kept_channels: str = ""
    """Those of a row of Asterisk, until it is counted; see ``cdr.channels.kept_names``. No part of that hash either."""


@dataclass(frozen=True, slots=True)
class SensitiveCallDetector:
    """Recognizes calls whose parties must not be stored, such as those to helplines, and removes the parties."""

    parties: frozenset[str] = frozenset()
    """Numbers and URIs, as ``ledgerd.cdr.numbers`` normalizes them."""
    prefixes: tuple[str, ...] = ()
    """First digits of sensitive numbers, ``+44800``."""
    region: str = ""
    linking: PartnerReferences | None = None
    all_trunks: PartnerReferences | None = None
    """In a carrier's service, ``linking`` with the carrier's own trunks."""
    pair_linker: PairLinker | None = None

    def may_occur_in(self, text: bytes) -> bool:
        """Return whether a text may contain sensitive calls, without parsing it."""
        return bool(self.parties or self.prefixes) or MARKING_FIELD in text

    def is_listed_party(self, party: str) -> bool:
        """Return whether a caller or callee, in any spelling, is in the list."""
        found = _without_extension(normalize_party(party, self.region))
        return found in self.parties or found.startswith(self.prefixes)

    def is_sensitive(self, source: Source) -> bool:
        """Return whether a call, or part of one, is sensitive by its parties or by its CDR's field ``sensitive``."""
        if MARKING_FIELD.decode() in source.raw and is_marked(parse_fields(source.raw)):
            return True
        call = source if isinstance(source, SourceCall) else source.call
        return call is not None and (call.is_sensitive or any(map(self.is_listed_party, self._parties_of(call))))

    def _parties_of(self, call: SourceCall) -> set[str]:
        """Return the caller and the callee as the CDR has them, and under each reading that their trunks allow."""
        parties = {call.caller, call.callee, call.request_uri}
        if call.outgoing is not None:
            parties |= {call.outgoing.caller, call.outgoing.callee}
        if self.parties or self.prefixes:
            parties.add(CallSides.of_call(call).received_uri)
        if self.linking is not None and (self.parties or self.prefixes):
            sides = CallSides.of_call(call)
            reader = NumberReader(self.region)
            matched = self.linking.match(sides)
            parties.update(reader.read_callers(call, matched).values())
            for called in reader.read_called(sides, matched, call.caller).values():
                parties.update([called.number, *(reading.number for reading in called.readings)])
        return parties - {""}

    def remove_parties[S: Source](self, source: S, *, marks_call: bool = True) -> S:
        """Return a sensitive call without caller and callee; ``raw`` becomes a document that ``read_reduced`` reads.

        marks_call: False for a part whose document must not be kept, but which does not make its call sensitive.
        Raises EncodingError for a call with values that cannot be written.
        """
        announcement = announcement_id(source.raw)
        if isinstance(source, SourcePart):
            whole = source.call and replace(source.call, raw=source.raw)
            extent = self._extent_of(whole) if whole and marks_call else ""
            call = whole and self._without_parties(whole)
            call = call and replace(call, is_sensitive=marks_call)
            part = replace(source, call=call, raw="")
            reduced = _ReducedDocument(None, part, announcement, extent, self._pair_ends_of(whole))
        else:
            call = self._without_parties(source)
            reduced = _ReducedDocument(call, None, announcement, self._extent_of(source), self._pair_ends_of(source))
            if not source.is_sensitive and (row := read_channel_row(source)):
                reduced.kept_channels = as_kept_channels(row.channel, row.other)
        try:
            found = read_reduced(_encode_reduced(reduced))
        except EncodingError:
            if source.levels is None:
                raise
            # The signal levels are out of bounds, and are left out.
            return self.remove_parties(replace(source, levels=None), marks_call=marks_call)
        except ValueError, OverflowError:
            # The call contains invalid Unicode, or a number of more than 64 bits.
            raise EncodingError("the CDR contains a value that cannot be stored", where="cdr") from None
        return cast("S", found)

    def _pair_ends_of(self, call: SourceCall | None) -> str:
        return self.pair_linker.ends_of(call).as_text() if call and self.pair_linker else ""

    def _extent_of(self, call: SourceCall) -> Extent:
        if self.all_trunks is None or is_unbridged_leg(cdr := parse_cdr(call.raw)):
            return ""
        trunks = self.all_trunks.match(CallSides.of_call(call)).trunks
        if len(trunks) > 1:
            return ""
        return leg_direction(cdr) or ("one_sided" if trunks and call.answer_ms else "")

    def _without_parties(self, call: SourceCall) -> SourceCall:
        linking = self.linking
        is_emergency = is_emergency_call(call.callee, call.request_uri, self.region)
        partner = linking.partner_of(call) if linking else ""
        if partner and is_outgoing_leg(call.raw):
            # Without the CDR, the address would be taken for the call's source.
            call = replace(call, source_address="", leg=Leg.ORIGINATING)
        return replace(
            call,
            caller="",
            callee="",
            request_uri="urn:service:sos" if is_emergency else "",
            # A partner's address identifies no person, and shows the direction of the call.
            source_address=call.source_address if linking and linking.partners_at(call.source_address) else "",
            partner=partner,
            raw="",
            is_sensitive=True,
            lrn="",
            post_dial_ms=None,
            caller_post_dial_ms=None,
            outgoing=None,
        )


NO_LIST: Final = SensitiveCallDetector()
"""Detector of a carrier without a list: only calls whose CDR has a field ``sensitive`` are sensitive."""


def _encode_reduced(reduced: _ReducedDocument) -> bytes:
    """Encode a document without its unset optional fields: its hash identifies a resent CDR."""
    document = msgspec.to_builtins(reduced)
    for optional in ("extent", "pair_ends", "kept_channels"):
        if not document[optional]:
            del document[optional]
    holder, name = (document["part"], "call") if reduced.part else (document, "sensitive_call")
    while holder[name] is not None and len(holder[name]) > _FIELDS_OF_1_2 and not holder[name][-1]:
        holder[name] = holder[name][:-1]
    return msgspec.json.encode(document)


def with_stored_values(document: str, **values: str) -> str:
    """Return the replacing document of a whole call with other values in some fields of its ``SourceCall``."""
    reduced = msgspec.json.decode(document, type=_ReducedDocument)
    assert reduced.sensitive_call is not None
    reduced.sensitive_call = replace(reduced.sensitive_call, **values)
    return _encode_reduced(reduced).decode()


def parse_fields(document: str) -> Mapping[str, object] | None:
    """Return the fields of a document in JSON or XML; None if it is neither."""
    if document.lstrip().startswith("<"):
        return parse_json_or_xml_cdr(document.lstrip())
    try:
        return decode_object(document.encode("utf-8", "replace"))
    except LedgerError:
        return None


def is_marked(fields: Mapping[str, object] | None) -> bool:
    """Return whether a CDR has a field ``sensitive`` that is set. The text within other fields never counts."""
    if fields is not None and "callflow" in fields:
        # FreeSWITCH does not always escape the caller's name in a call flow.
        fields = {name: value for name, value in fields.items() if name != "callflow"}
    pending: list[object] = [fields]
    while pending:
        value = pending.pop()
        if isinstance(value, list):
            pending += value
        elif isinstance(value, Mapping):
            if str(value.get(MARKING_FIELD.decode())).strip().lower() not in _UNMARKED:
                return True
            pending += [member for name, member in value.items() if not _HEADERS.search(name)]
    return False


def _without_extension(party: str) -> str:
    """Return a normalized party without its extension: all extensions of a sensitive number are sensitive."""
    return party.partition(";ext=")[0]


def parse_sensitive(
    table: Mapping[str, Any], region: str, linking: PartnerReferences | None = None
) -> SensitiveCallDetector:
    """Return the detector for the numbers and URIs in the configuration's table ``[sensitive]``.

    region: the country of national numbers. linking: recognizes partners, so that the document that replaces a CDR can
    name the carrier at the other end. Raises ConfigError naming the entry.
    """
    for name in table:
        if name != "numbers":
            raise ConfigError("unknown option", where=f"sensitive.{name}", expected="numbers")
    numbers = table.get("numbers", [])
    place = "sensitive.numbers"
    if not isinstance(numbers, list) or not all(isinstance(one, str) for one in numbers):
        raise ConfigError("must be a list of strings", where=place, expected='e.g. ["+442079460101", "+44800*"]')
    if numbers and not region:
        hint = "Without a region, numbers in national format cannot be recognised"
        raise ConfigError(
            "a region is required when sensitive numbers are configured",
            where="region",
            expected="a country code, e.g. GB",
            hint=hint,
        )
    parties = set[str]()
    prefixes = list[str]()
    for text in numbers:
        begin = re.sub(r"[ ()./-]", "", text.removesuffix("*"))
        party = _without_extension(normalize_party(text, region))
        if text.endswith("*") and _PREFIX.fullmatch(begin):
            prefixes.append(begin)
        elif not text.endswith("*") and party.startswith(("+", "tel:", "sip:")):
            parties.add(party)
        else:
            expected = "a number (+442079460101), a prefix (+44800*) or an address (sip:help@clinic.example)"
            raise ConfigError("invalid number or address", where=place, expected=expected, actual=text)
    return SensitiveCallDetector(frozenset(parties), tuple(prefixes), region, linking)


def is_reduced(document: bytes) -> bool:
    """Return whether a document is one that replaced a platform's CDR, because the call is sensitive."""
    return document.startswith(_REDUCED)


def extent_of(call: SourceCall) -> Extent:
    """Return what the discarded CDR of a sensitive call described."""
    return cast("Extent", parse_cdr(call.raw).get("extent", ""))


def parse_stored(adapter: Adapter, document: bytes) -> Source:
    """Parse a document that the agent has stored: a platform's own, an amended row, or that of a sensitive call.

    Raises EncodingError or FieldError.
    """
    if is_amended(document):
        return read_amended(adapter, document)
    return read_reduced(document) if is_reduced(document) else adapter.parse(document)


def read_reduced(document: bytes) -> Source:
    """Return the call in a document that ``SensitiveCallDetector.remove_parties`` wrote. Raises EncodingError."""
    found = decode_or_none(document, _ReducedDocument)
    source = None if found is None else found.sensitive_call or found.part
    if source is None:
        raise EncodingError("the stored data of a sensitive call is invalid", where="cdr")
    return replace(source, raw=document.decode())


def round_times(call: SourceCall) -> SourceCall:
    """Return ``call`` with less precise times that do not change its price.

    The setup is moved back to the full minute, and the answer by the same time. Both are moved less if the answer would
    get into the previous quarter of an hour, in which another price may apply. The talk time is rounded up to whole
    seconds, as it is billed.
    """
    setup_ms = call.setup_ms
    answer_ms = call.answer_ms
    end_ms = call.end_ms
    back_ms = setup_ms % MINUTE_MS
    if answer_ms:
        back_ms = min(back_ms, answer_ms % PRICE_STEP_MS)
    begun_ms = answer_ms or setup_ms
    seconds = -(-(end_ms - begun_ms) // 1000)
    return replace(
        call,
        setup_ms=setup_ms - back_ms,
        answer_ms=answer_ms and answer_ms - back_ms,
        end_ms=begun_ms - back_ms + 1000 * seconds,
    )
