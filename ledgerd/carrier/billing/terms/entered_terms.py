"""Checks and parses the terms that a user enters, for an own account or for an offer."""

import re
from datetime import date

import msgspec

from ledger.crypto import check_public_key
from ledger.errors import ConfigError, LedgerError
from ledger.state_entries import Day
from ledger.texts import Setting, Text
from ledger.util.time_units import DAY_MS
from ledgerd.base.runtime.clock import now_ms
from ledgerd.carrier.billing.terms.proposed_terms import ProposedTerms
from ledgerd.cdr.platforms.local_times import parse_zone
from ledgerd.rating.periods import EPOCH, is_known_zone


def check_proposal(proposed: ProposedTerms, *, has_deck: bool) -> None:
    """Raise ConfigError for the mistakes that can be found before any deck is read."""
    parse_first_day(proposed)
    parse_arbiter(proposed)
    if not has_deck:
        raise ConfigError(
            "at least one rate deck is required, either yours or the partner's",
            where=Setting("prices"),
            reason="required",
        )
    for setting, currency in (("currency", proposed.currency), ("their_currency", proposed.their_currency)):
        if not re.fullmatch(r"(?:[A-Za-z]{3})?", currency):
            raise ConfigError("invalid currency", where=Setting(setting), expected="e.g. EUR", actual=currency)


def parse_first_day(proposed: ProposedTerms) -> int:
    """Return the first day of the terms; by default, tomorrow. Raises ConfigError."""
    tomorrow = now_ms() // DAY_MS + 1
    return parse_day(proposed.first_day, Setting("first_day", option="--from")) if proposed.first_day else tomorrow


def parse_day(text: str, where: str | Setting) -> int:
    """Return a date as days since 1970. Raises ConfigError."""
    try:
        return msgspec.convert((date.fromisoformat(text) - EPOCH).days, Day)
    except ValueError, msgspec.ValidationError:
        expected = "e.g. 2026-12-01, between 1970 and 2099"
        raise ConfigError("invalid date", where=where, expected=expected, actual=text) from None


def parse_arbiter(proposed: ProposedTerms) -> bytes | None:
    """Return the public key of the arbiter, if there is one. Raises ConfigError."""
    if not proposed.arbiter:
        return None
    try:
        key = bytes.fromhex(proposed.arbiter)
        check_public_key(key)
    except ValueError, LedgerError:
        raise ConfigError("invalid public key", where=Setting("arbiter"), expected="66 hexadecimal digits") from None
    return key


def choose_currencies(ours: str, theirs: str, proposed: ProposedTerms) -> list[str]:
    """Return the currency in which we charge, and the partner's, given those of the decks. Raises ConfigError."""
    names = [
        ours or (proposed.currency.upper() if proposed.their_currency else "") or theirs,
        theirs or proposed.their_currency.upper() or ours,
    ]
    if not all(re.fullmatch(r"[A-Z]{3}", name) for name in names):
        actual = " and ".join(sorted(set(names) - {""})) or "none"
        raise ConfigError(
            "a currency is required", where=Setting("currency"), expected="e.g. EUR", actual=actual, reason="required"
        )
    if names[0] != names[1] and not proposed.their_currency:
        hint = Text(
            "If you and the partner charge in different currencies, set ", Setting("their_currency"), f" to {names[1]}"
        )
        raise ConfigError(
            "the rate decks have different currencies",
            Setting("currency"),
            actual=" and ".join(names),
            hint=hint,
            reason="conflict",
        )
    return names


def parse_billing_zone(proposed: ProposedTerms) -> str:
    """Return the time zone of billing days. Raises ConfigError."""
    zone = str(parse_zone(proposed.billing_timezone or "UTC", Setting("billing_timezone")))
    if not is_known_zone(zone):
        raise ConfigError(
            "unknown time zone", Setting("billing_timezone"), "e.g. Europe/Vienna", proposed.billing_timezone
        )
    return zone
