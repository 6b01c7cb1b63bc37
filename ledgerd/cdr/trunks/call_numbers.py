"""Reads the called number at each side of a call, by the trunk at that side.

Source: docs/operate/trunks.md, "Number formats".
"""

import re
from collections.abc import Sequence
from functools import lru_cache
from os.path import commonprefix
from typing import Final
from zlib import crc32

import msgspec
from msgspec.structs import replace

from ledgerd.base.tables.phone_numbers import national_lengths
from ledgerd.cdr.numbers import DIGITS_MIN, NATIONAL_DIGITS_MAX, PREFIXED_DIGITS_MIN, find_callee
from ledgerd.cdr.platforms.leg_direction import INCOMING, OUTGOING
from ledgerd.cdr.platforms.parsed_calls import SourceCall
from ledgerd.cdr.trunks.call_sides import CallSides
from ledgerd.cdr.trunks.declarations import TrunkRule
from ledgerd.cdr.trunks.format_evidence import FormatEvidence
from ledgerd.cdr.trunks.matching import MatchedTrunk, MatchedTrunks
from ledgerd.cdr.trunks.number_formats import (
    EXIT_CODES,
    IMPOSSIBLE,
    INTERNATIONAL,
    NATIONAL,
    POSSIBLE,
    SEPARATED_PREFIX,
    VALID,
    Reading,
    country_code_of,
    dial_string,
    find_readings,
    fit_of,
    has_possible_length,
    international_number,
    read_as,
    region_of,
    remove_prefix,
)

_NO_TRUNK: Final = TrunkRule("", "")
_LEAD: Final = re.compile("|".join((*EXIT_CODES, "0")))
SURPLUS_DIGITS: Final = 3
"""A number that is too long by fewer digits than this may be of a new range, or have an extension."""


class CalledNumber(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The called number at one side of a call."""

    dialled: str = ""
    """As it is in the CDR; empty if the side has no telephone number."""
    digits: str = ""
    """``dialled`` without the tech prefix."""
    number: str = ""
    """In international form; empty if it is in doubt."""
    readings: Sequence[Reading] = ()
    """What a number in doubt may be, the likeliest first."""

    @property
    def is_in_doubt(self) -> bool:
        """Whether there is a number, but not exactly one reading of it."""
        return bool(self.digits) and not self.number


class _Side(msgspec.Struct, frozen=True, gc=False):
    """A trunk in one direction."""

    rule: TrunkRule
    direction: str

    def evidence_key(self, digits: str) -> str:
        """Return the key for its numbers that begin alike."""
        rule = self.rule
        lead = _LEAD.match(digits)
        return (
            _evidence_prefix(rule.partner, rule.name, self.direction) + (lead[0] if lead else "")
            if rule.partner
            else ""
        )


@lru_cache(maxsize=4_096)
def _evidence_prefix(partner: str, trunk: str, direction: str) -> str:
    # An assigned trunk's name may be personal data.
    return f"{partner} {crc32(trunk.encode()) & 0xFFFF} {direction} "


class NumberReader:
    """Reads numbers, and learns the format of trunks that declare none."""

    def __init__(self, region: str, evidence: FormatEvidence | None = None) -> None:
        """region: the platform's country; empty if it is unknown."""
        self.region = region
        self.evidence = evidence or FormatEvidence()

    def read_called(self, sides: CallSides, matched: MatchedTrunks, caller: str = "") -> dict[str, CalledNumber]:
        """Return the called number at INCOMING and at OUTGOING."""
        inward = _rule_at(matched, INCOMING)
        outward = _rule_at(matched, OUTGOING)
        if (row := sides.as_written()) is sides:
            return self._read_sides(sides, inward, outward, caller)
        if _overrides_profile(row.callee, sides.callee, inward, outward):
            return self._read_sides(row, inward, outward, caller)
        # The row has the customer's number, if the call has a customer.
        declared_format = inward.number_format if inward.partner else outward.number_format
        if declared_format and sides.has_guessed_prefix:
            written = self._read_sides(row, inward, outward, caller)
            return {side: _unless_impossible(called) for side, called in written.items()}
        return self._read_sides(sides, inward, outward, caller)

    def _read_sides(
        self, sides: CallSides, inward: TrunkRule, outward: TrunkRule, caller: str
    ) -> dict[str, CalledNumber]:
        received = _as_declared(sides.called(INCOMING), inward)
        sent = _as_declared(sides.called(OUTGOING, seeks_prefix=bool(outward.tech_prefix)), outward)
        if received.number == sent.number and 0 < len(sent.number) <= PREFIXED_DIGITS_MIN + SURPLUS_DIGITS:
            return {INCOMING: received, OUTGOING: sent}
        if sent.dialled == received.dialled and not outward.tech_prefix and _describes_numbers(inward):
            # The CDR has only the number that was received, or it was passed on unchanged.
            if sides.dialled and (sides.request_uri or sides.dial_target) and _formats_disagree(received, sent):
                readings = (read_as(received.digits, rule.number_format) for rule in (inward, outward))
                return {INCOMING: replace(received, number="", readings=list(filter(None, readings))), OUTGOING: sent}
            sent = received
        elif sent.dialled == received.dialled and not _describes_numbers(inward):
            received = sent
        elif not _describes_numbers(outward) and self._adds_nothing(sides, received, sent):
            sent = CalledNumber()
        # The longer number is the likelier one to have its country code, and so to explain the other.
        if not sent.number and len(sent.digits) > len(received.digits):
            sent = self._infer(sent, received, _Side(outward, OUTGOING), caller)
        if not received.number:
            received = self._infer(received, sent, _Side(inward, INCOMING), caller)
        if not sent.number:
            sent = self._infer(sent, received, _Side(outward, OUTGOING), caller)
        if sent.number and not received.number:
            received = self._infer(received, sent, _Side(inward, INCOMING), caller)
        if sent is received:
            received = sent = _unless_prefixed(received, sent, inward if inward.is_declared else outward)
        else:
            received, sent = _with_country_of(received, sent), _with_country_of(sent, received)
            received, sent = _unless_prefixed(received, sent, inward), _unless_prefixed(sent, received, outward)
        # The caller chooses the To header, so it counts only if the call was sent to that number.
        is_trusted = bool(sides.dialled) or (received.is_in_doubt and _ends_alike(received, sent))
        is_sent_elsewhere = bool(sent.number) or (sent.is_in_doubt and not _ends_alike(received, sent))
        if not received.digits or (is_sent_elsewhere and not is_trusted):
            received = replace(sent, dialled=received.dialled or sent.dialled)
        return {INCOMING: received, OUTGOING: sent if sent.digits else received}

    def read_callers(self, call: SourceCall, matched: MatchedTrunks) -> dict[str, str]:
        """Return the caller's number at INCOMING and at OUTGOING."""
        received = sent = self.read_caller(call.caller, matched)
        if call.outgoing is not None and call.outgoing.caller not in {"", call.caller}:
            sent = self.read_caller(call.outgoing.caller, matched, matched.at(OUTGOING)) or received
        return {INCOMING: received, OUTGOING: sent}

    def read_caller(self, caller: str, matched: MatchedTrunks, trunk: MatchedTrunk | None = None) -> str:
        """Return the caller's number in international form; empty if it has no plausible reading.

        Callers are often in another format than called numbers, so the trunk's format only decides between equal fits.
        trunk: defaults to the call's first.
        """
        digits = dial_string(caller)
        if digits.startswith("+"):
            return international_number(digits, INTERNATIONAL)
        if not digits or not matched.trunks:
            return ""
        trunk = trunk or matched.trunks[0]
        rule = trunk.rule
        side = trunk.side or OUTGOING
        usual = rule.number_format or self.evidence.usual_format(_Side(rule, side).evidence_key(digits))
        by_trunk = read_as(digits, usual) if usual else None
        if by_trunk is not None and by_trunk.fit == VALID:
            return by_trunk.number
        readings = find_readings(digits, [usual.partition(":")[2], self.region])
        best = [each for each in readings if each.fit == readings[0].fit and each.fit >= POSSIBLE]
        if len(best) == 1 and best[0].fit == VALID:
            return best[0].number
        return by_trunk.number if by_trunk and any(each.number == by_trunk.number for each in best) else ""

    def _adds_nothing(self, sides: CallSides, received: CalledNumber, sent: CalledNumber) -> bool:
        """Return whether the Request-URI is an account name, an IMSI, or the dialled number after a prefix."""
        are_read = received.number and sent.number
        if not received.digits or (received.number == sent.number if are_read else _ends_alike(received, sent)):
            return False
        asked = f"sip:{received.number or received.digits}@"
        request_uri = f"sip:{target}@" if (target := sides.dial_target) else sides.request_uri
        return find_callee(asked, request_uri, self.region) == asked

    def _infer(self, called: CalledNumber, other: CalledNumber, side: _Side, caller: str) -> CalledNumber:
        """Read a number that is in no declared format. other: the call's other side."""
        if not called.digits:
            return called
        trunk = side.evidence_key(called.digits)
        usual = self.evidence.usual_format(trunk)
        if usual and other.number and international_number(called.digits, usual) == other.number:
            return replace(called, number=other.number, readings=())
        regions = [self.region, usual.partition(":")[2], region_of(other.number)]
        readings = find_readings(called.digits, dict.fromkeys(regions))
        if confirmed := [each for each in readings if each.number == other.number]:
            return self._accept(called, confirmed[0], trunk)
        readings = find_readings(called.digits, dict.fromkeys(regions[:2]))
        best_fit = readings[0].fit if readings else IMPOSSIBLE
        if best_fit < VALID and not side.rule.is_declared and (number := _behind_prefix(called, other)):
            return replace(called, number=number)
        readings = _with_suggested_countries(readings, called.digits, other.digits, caller)
        plausible = _plausible_readings(readings, international_number(called.digits, usual) if usual else "")
        if len(plausible) > 1:
            return replace(called, readings=plausible)
        if plausible and plausible == [each for each in readings if each.fit == VALID]:
            return self._accept(called, plausible[0], trunk)
        if plausible and (plausible[0].number_format == usual or _shows_format(called.digits, plausible[0])):
            return replace(called, number=plausible[0].number)
        return replace(called, readings=readings)

    def _accept(self, called: CalledNumber, reading: Reading, trunk: str) -> CalledNumber:
        if trunk:
            self.evidence.add(trunk, reading.number_format)
        return replace(called, number=reading.number, readings=())


def _rule_at(matched: MatchedTrunks, side: str) -> TrunkRule:
    trunk = matched.at(side)
    return _NO_TRUNK if trunk is None or trunk.rivals else trunk.rule


def _describes_numbers(rule: TrunkRule) -> bool:
    return bool(rule.tech_prefix or rule.number_format)


def _overrides_profile(written: str, by_profile: str, inward: TrunkRule, outward: TrunkRule) -> bool:
    """Return whether a call's trunks explain a number in an export, whose profile has one format for all rows."""
    if inward.tech_prefix or (outward.tech_prefix and written.startswith(outward.tech_prefix)):
        return True
    number_format = inward.number_format or outward.number_format
    reading = read_as(written, number_format) if number_format else None
    if reading is None:
        return False
    # The profile may remove a tech prefix that the trunk does not declare.
    has_no_prefix = by_profile.endswith(written.lstrip("+0"))
    return reading.fit == VALID or (has_no_prefix and bool(inward.number_format))


def _as_declared(candidates: Sequence[str], rule: TrunkRule) -> CalledNumber:
    """Remove the tech prefix, and read the number if it has a plus or is in the trunk's format."""
    tech_prefix = rule.tech_prefix
    number_format = rule.number_format
    for dialled in candidates:
        rest = remove_prefix(dialled, tech_prefix, number_format) if tech_prefix else dialled
        is_bare = rest is not None and rest.removeprefix("+").isdecimal()
        bare = rest if rest and is_bare else SEPARATED_PREFIX.sub("", rest or "")
        digits = rest if rest and rule.is_declared else bare
        if len(bare) >= DIGITS_MIN and (is_bare or bare.removeprefix("+").isdecimal()):
            number = international_number(digits, number_format) if number_format or digits[0] == "+" else ""
            is_misread = number_format.startswith(NATIONAL) and _is_only_international(digits, number)
            return CalledNumber(dialled, digits, "" if is_misread else number)
    return CalledNumber()


def _is_only_international(digits: str, as_national: str) -> bool:
    """Return whether digits have an impossible length for a national number, and are a valid international one."""
    if has_possible_length(as_national[1:]):
        return False
    return fit_of(as_national[1:]) == IMPOSSIBLE and any(each.fit == VALID for each in find_readings(digits, ()))


def _formats_disagree(received: CalledNumber, sent: CalledNumber) -> bool:
    """Return whether the same digits are another valid number in the outgoing trunk's format."""
    are_different = received.number not in {"", sent.number}
    return received.digits == sent.digits and are_different and fit_of(sent.number[1:]) == VALID


def _with_country_of(called: CalledNumber, other: CalledNumber) -> CalledNumber:
    """Replace an unknown number by the valid one at the call's other side, if its digits are that in national form."""
    if called.number in {"", other.number} or fit_of(called.number[1:]) == VALID:
        return called
    region = region_of(other.number)
    national = read_as(called.digits, NATIONAL + region) if region else None
    is_confirmed = national is not None and national.fit == VALID and national.number == other.number
    return replace(called, number=other.number) if is_confirmed else called


def _unless_prefixed(called: CalledNumber, other: CalledNumber, rule: TrunkRule) -> CalledNumber:
    """Put a number in doubt if it has a tech prefix that its declared trunk lacks: it may be another partner's call."""
    if not rule.is_declared or not called.number:
        return called
    digits = called.number.removeprefix("+")
    is_longer_than_other = 0 < len(other.number) < len(called.number) and _ends_alike(called, other)
    if is_longer_than_other:
        is_prefixed = digits.endswith(other.number[1:]) or fit_of(digits) < fit_of(other.number[1:])
    else:
        is_prefixed = len(digits) >= PREFIXED_DIGITS_MIN + SURPLUS_DIGITS and _has_surplus_digits(digits)
    return replace(called, number="") if is_prefixed else called


def _unless_impossible(called: CalledNumber) -> CalledNumber:
    """Put a number in doubt if its trunk declares no tech prefix, but only a guessed one makes it a number."""
    return replace(called, number="") if called.number and fit_of(called.number[1:]) == IMPOSSIBLE else called


def _has_surplus_digits(digits: str) -> bool:
    """Return whether digits are much too long for the country that they begin with, and end with a valid number."""
    code = country_code_of(digits)
    usual_length = len(code) + max(national_lengths(code or "0"), default=PREFIXED_DIGITS_MIN)
    is_too_long = len(digits) >= usual_length + SURPLUS_DIGITS and fit_of(digits) < VALID
    starts = range(1, len(digits) - PREFIXED_DIGITS_MIN + 1)
    return is_too_long and any(fit_of(digits[start:]) == VALID for start in starts)


def _ends_alike(one: CalledNumber, other: CalledNumber) -> bool:
    return one.digits[-DIGITS_MIN:] == other.digits[-DIGITS_MIN:]


def _behind_prefix(called: CalledNumber, other: CalledNumber) -> str:
    """Return the number behind an undeclared tech prefix, if the call's other side shows it; else an empty text."""
    if other.digits == called.digits or not _ends_alike(called, other):
        return ""
    shared = commonprefix([called.digits[::-1], (other.number or other.digits)[::-1]])[::-1]  # noqa: RUF071 - not paths
    if other.number:
        # A national number lacks the plus and a country code of up to three digits.
        return other.number if len(other.number) - len(shared) <= len("+999") else ""
    is_number = len(shared) >= PREFIXED_DIGITS_MIN and shared.isdecimal() and fit_of(shared) == VALID
    # What the sides share may be a national number, whose country code only one of them has.
    longer = {each.digits[-len(shared) - more :] for each in (called, other) for more in (1, 2, 3)} - {shared}
    has_rival = len(shared) <= NATIONAL_DIGITS_MAX and any(
        digits.isdecimal() and fit_of(digits) == VALID for digits in longer
    )
    return f"+{shared}" if is_number and not has_rival else ""


def _with_suggested_countries(readings: list[Reading], digits: str, other: str, caller: str) -> list[Reading]:
    """Add the valid national readings for the caller's country, and for one that the other side's digits suggest."""
    number = dial_string(caller)
    significant = digits.lstrip("0")
    lead = other.removesuffix(significant) if other.endswith(significant) else ""
    codes = [code for length in (1, 2, 3) if (code := lead[-length:]) and country_code_of(code) == code]
    regions = map(region_of, [*codes, number if number.startswith("+") else ""])
    known = {each.number for each in readings}
    further = [each for each in find_readings(digits, regions) if each.fit == VALID and each.number not in known]
    return sorted([*readings, *further], key=lambda each: -each.fit)


def _plausible_readings(readings: Sequence[Reading], by_traffic: str) -> list[Reading]:
    """Return the readings that remain. by_traffic: the number in the trunk's usual format, if it has one."""
    possible = [each for each in readings if each.fit >= POSSIBLE or each.number_format == "00"]
    best = [each for each in possible if each.fit == possible[0].fit]
    usual = [each for each in possible if each.number == by_traffic]
    return usual if usual and usual[0] in best else usual + best


def _shows_format(digits: str, reading: Reading) -> bool:
    """Return whether the digits show the format of a number whose range is unknown."""
    return digits.startswith("0") or (reading.number_format == INTERNATIONAL and len(digits) > PREFIXED_DIGITS_MIN)
