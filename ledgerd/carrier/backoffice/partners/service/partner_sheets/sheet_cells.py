"""Converts the cells of a spreadsheet of partners to terms and trunks. Its functions raise ConfigError or FieldError.

Source: docs/settle/own-records.md, "Add partners from a spreadsheet".
"""

import re
import unicodedata
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Final

from ledger.errors import ConfigError
from ledger.texts import Setting
from ledgerd.base.tables.amounts import CURRENCY_SIGNS
from ledgerd.base.tables.column_names import normalize_column_name
from ledgerd.base.tables.dates import DateOrder, is_year_first, parse_date
from ledgerd.carrier.backoffice.partners.service.partner_settings import (
    TITLE_CHARACTERS_MAX,
    parse_currency,
    parse_title,
)
from ledgerd.carrier.billing.statements.files.balance_pdf import normalize_name_and_address
from ledgerd.carrier.billing.terms.entered_terms import parse_billing_zone, parse_day
from ledgerd.carrier.billing.terms.proposed_terms import ProposedTerms
from ledgerd.carrier.installation.contacts import parse_recipients
from ledgerd.cdr.platforms.leg_direction import INCOMING, OUTGOING, Direction
from ledgerd.cdr.trunks.declarations import PORT_MAX, TrunkDeclaration
from ledgerd.cdr.trunks.number_formats import normalize_format
from ledgerd.rating.decks.increments import parse_rounding_option
from ledgerd.rating.decks.zone_names import find_zone
from ledgerd.rating.periods import format_day

SHORT_NAME_CHARACTERS_MAX: Final = 32
PAYMENT_DAYS_MAX: Final = 366
MONTHS: Final = 12
TRUNK_SETTINGS: Final = frozenset({"name", "direction", "product", "address", "port", "tech_prefix", "number_format"})
_CYCLES: Final = {
    **dict.fromkeys(("month", "monthly"), "month"),
    **dict.fromkeys(("halfmonth", "halfmonthly", "semimonthly", "twiceamonth"), "half-month"),
    **dict.fromkeys(("week", "weekly"), "week"),
    **dict.fromkeys(("day", "daily"), "day"),
}
_DIRECTIONS: Final[dict[str, Direction]] = {
    **dict.fromkeys(("", "both"), ""),
    **dict.fromkeys(("incoming", "inbound", "customer"), INCOMING),
    **dict.fromkeys(("outgoing", "outbound", "supplier", "vendor"), OUTGOING),
}
_ZERO_FRACTION: Final = re.compile(r"\A([0-9]+)[.,]00?\Z")
"""Matches a whole number as spreadsheets may write it. With three zeros, it may be a thousand."""
_WITH_PORT: Final = re.compile(r"(?P<host>[0-9.]+|\[[0-9A-Fa-f:.]+\]):(?P<port>[0-9]+)")
_UTC_OFFSET: Final = re.compile(r"\(?(?:UTC|GMT) ?[-+\u2212] ?[0-9]{1,2}(?::?[0-9]{2})?\)?", re.IGNORECASE)
_DATE_IN_EITHER_ORDER: Final = re.compile(r"([0-9]{1,2})[-/]([0-9]{1,2})[-/]([0-9]{2,4})\b")
_PLAIN_LETTERS: Final = str.maketrans({"ł": "l", "ø": "o", "đ": "d", "ð": "d", "æ": "ae", "œ": "oe", "þ": "th"})
"""Latin letters that Unicode does not decompose."""


def short_name_of(cells: Mapping[str, str]) -> str:
    """Return the short name of a row's partner: the stated one, or else the letters and digits of its name."""
    if "short_name" in cells:
        return cells["short_name"].lower()
    if "partner" not in cells:
        raise ConfigError("the partner is required in every row", where=Setting("partner"))
    letters = unicodedata.normalize("NFKD", cells["partner"].casefold().translate(_PLAIN_LETTERS))
    unaccented = "".join(letter for letter in letters if not unicodedata.combining(letter))
    name = "-".join(re.findall(r"[^\W_]+", unaccented))
    if not re.fullmatch(f"[a-z0-9-]{{1,{SHORT_NAME_CHARACTERS_MAX}}}", name):
        expected = f"1 to {SHORT_NAME_CHARACTERS_MAX} lower-case letters, digits or hyphens"
        raise ConfigError("this partner needs a short name", where=Setting("short_name"), expected=expected)
    return name


def find_date_order(texts: Iterable[str]) -> DateOrder:
    """Return the order of day and month that some dates show; empty if none shows it, or they contradict each other."""
    orders = set[DateOrder]()
    for date in filter(None, map(_DATE_IN_EITHER_ORDER.match, texts)):
        if not is_year_first(*date.groups()) and max(int(date[1]), int(date[2])) > MONTHS:
            orders.add("dmy" if int(date[1]) > MONTHS else "mdy")
    return orders.pop() if len(orders) == 1 else ""


def parse_terms(cells: Mapping[str, str], order: DateOrder = "") -> dict[str, str]:
    """Return the name and the terms that a row states, each in one spelling. order: of the sheet's dates."""
    parsers = _TERM_PARSERS | {"first_day": lambda text: _parse_first_day(text, order)}
    return {setting: parse(cells[setting]) for setting, parse in parsers.items() if setting in cells}


def parse_trunk_cells(partner: str, cells: Mapping[str, str]) -> TrunkDeclaration:
    """Return the trunk of a row. Its addresses, prefix and format are yet to be validated."""
    number_format = cells.get("number_format", "")
    addresses, port = _split_port(re.findall(r"[^\s,;]+", cells.get("address", "")), cells.get("port", ""))
    return TrunkDeclaration(
        partner=partner,
        direction=_choose(_DIRECTIONS, cells.get("direction", ""), "direction", "customer, supplier or both"),
        product=cells.get("product", "").lower(),
        address=addresses,
        port=port,
        tech_prefix=_without_fraction(cells.get("tech_prefix", "")),
        number_format=normalize_format(number_format) or number_format,
    )


def _split_port(addresses: Sequence[str], stated: str) -> tuple[list[str], int]:
    """Return addresses such as ``198.51.100.21:5060`` without their port, and the one port that the row has."""
    matches = {address: _WITH_PORT.fullmatch(address) for address in addresses}
    texts = [match["port"] if match else stated or "0" for match in matches.values()] + [stated] * bool(stated)
    ports = {_parse_number(text, "port", PORT_MAX) for text in texts}
    if len(ports) > 1:
        raise ConfigError("a trunk has one port", where=Setting("address"), hint="Give each port a row of its own")
    return [match["host"].strip("[]") if match else text for text, match in matches.items()], max(ports, default=0)


def _parse_currency(text: str, setting: str) -> str:
    """Return the code of a currency, or of its sign. Many currencies have a plain dollar sign."""
    return parse_currency(text if text == "$" else CURRENCY_SIGNS.get(text, text), setting)


def _parse_zone(text: str) -> str:
    """Return the name of a time zone, which may be written as an offset such as ``GMT+4``."""
    name = find_zone(text.upper().strip("()")) if _UTC_OFFSET.fullmatch(text) else ""
    return parse_billing_zone(ProposedTerms(billing_timezone=name or text))


def _choose[T](choices: Mapping[str, T], text: str, setting: str, expected: str) -> T:
    if (word := normalize_column_name(text)) not in choices or (text and not word):
        raise ConfigError("invalid value", where=Setting(setting), expected=expected, actual=text)
    return choices[word]


def _without_fraction(text: str) -> str:
    return _ZERO_FRACTION.sub(r"\1", text)


def _parse_number(text: str, setting: str, most: int) -> int:
    text = _without_fraction(text)
    if not re.fullmatch("[0-9]{1,5}", text) or int(text) > most:
        raise ConfigError("invalid number", where=Setting(setting), expected=f"0 to {most}", actual=text)
    return int(text)


def _parse_name(text: str) -> str:
    if len(title := parse_title(text)) > TITLE_CHARACTERS_MAX:
        expected = f"at most {TITLE_CHARACTERS_MAX} characters"
        raise ConfigError("the name is too long", where=Setting("partner"), expected=expected)
    return title


def _parse_payment_days(text: str) -> str:
    days = re.fullmatch(r"(?:net *)?([0-9.,]+)(?: *days)?", text, re.IGNORECASE)
    return str(_parse_number(days[1] if days else text, "payment_days", PAYMENT_DAYS_MAX))


def _parse_first_day(text: str, order: DateOrder) -> str:
    order = order if _DATE_IN_EITHER_ORDER.match(text) else ""
    parsed = parse_date(f"{text} 00:00", "first_day", order) or parse_date(text, "first_day", order)
    return format_day(parse_day(text if parsed is None else str(parsed.time.date()), Setting("first_day")))


_TERM_PARSERS: Final[dict[str, Callable[[str], str]]] = {
    "email": lambda text: ", ".join(parse_recipients(text)),
    "postal_address": lambda text: normalize_name_and_address(text).strip(),
    "partner": _parse_name,
    "currency": lambda text: _parse_currency(text, "currency"),
    "their_currency": lambda text: _parse_currency(text, "their_currency"),
    "cycle": lambda text: _choose(_CYCLES, text, "cycle", "month, half-month, week or day"),
    "billing_timezone": _parse_zone,
    "payment_days": _parse_payment_days,
    "call_rounding": lambda text: str(parse_rounding_option(_without_fraction(text))),
}
