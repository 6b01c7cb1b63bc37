"""The page's controls: a label and a list of values for each field of ``Choices``, and a label for each column."""

from functools import cache
from typing import Final
from zoneinfo import available_timezones

from msgspec import Struct

from ledgerd.base.tables.code_pages import CODE_PAGES
from ledgerd.file_checks.verdict.choices import ALLOWED_VALUES, SWITCHES
from ledgerd.file_checks.verdict.profiles import switch_profile
from ledgerd.rating.decks.deck_choices import NONE
from ledgerd.rating.decks.destination_names import country_names

ROLE_NAMES: Final = {"invoice": "Invoice", "ours": "Your calls", "price": "Rate deck", "theirs": "Supplier's calls"}
_CALL_FIELDS: Final = {
    "start": "Start", "called": "Called number", "talk": "Duration", "answer": "Answer", "end": "End",
    "start_time": "Time of day", "caller": "Caller", "status": "Status", "direction": "Direction", "call_id": "Call-ID",
    "lrn": "Routing number (LRN)",
}  # fmt: skip

FIELDS: Final = {
    "invoice": {
        "destination": "Destination", "amount": "Amount", "talk": "Duration", "calls": "Calls", "rate": "Rate",
        "prefix": "Prefix", "number": "Telephone number", "valid_from": "First day", "valid_to": "Last day",
        "currency": "Currency",
    },
    "ours": _CALL_FIELDS,
    "price": {
        "prefix": "Prefix", "rate": "Rate", "destination": "Destination", "country": "Country code",
        "fee": "Connection fee", "minimum": "Minimum duration", "increment": "Increment", "valid_from": "Valid from",
        "valid_to": "Valid to", "minimum_charge": "Minimum charge", "surcharge": "Surcharge", "currency": "Currency",
        "included": "Included seconds", "grace": "Grace period", "from_time": "Effective time", "status": "Status",
    },
    "theirs": _CALL_FIELDS | {"charge": "Charge", "billed": "Billed duration"},
}  # fmt: skip
"""The label of each field that can be given a column, by role. The first ones are shown if a file is refused."""


class Control(Struct):
    """A control on the page."""

    field: str
    role: str
    """The file with which it is shown."""
    label: str
    kind: str = "select"
    """Or ``text``, ``list`` (comma-separated), ``seconds``, ``period``, ``conditions``."""
    values: list[tuple[str, str]] = []
    """Of a drop-down list, each with its label."""
    example: str = ""


def _labelled(*values: str) -> list[tuple[str, str]]:
    return [(value, capitalise(value.replace("-", " "))) for value in values]


def _switches() -> list[tuple[str, str]]:
    titles = [(name, layout.title) for name in SWITCHES if (layout := switch_profile(name).layout)]
    return [*titles, (NONE, "Other")]


def _countries() -> list[tuple[str, str]]:
    from phonenumbers import COUNTRY_CODE_TO_REGION_CODE

    def english_name(region: str) -> str:
        translations = country_names().get(region, {})
        name = translations.get("en", "")
        # "*aa" means that the name is the same as in the language "aa".
        return translations[name[1:]] if name.startswith("*") else name

    names = {code: english_name(regions[0]) for code, regions in COUNTRY_CODE_TO_REGION_CODE.items()}
    names[1] = "United States and Canada"
    countries = sorted((name, code) for code, name in names.items() if name)
    return [(NONE, "All numbers are international"), *((str(code), f"{name} (+{code})") for name, code in countries)]


@cache
def page_controls() -> list[Control]:
    """Return the controls for everything but columns."""
    zones = [(name, name.replace("_", " ")) for name in ["UTC", *sorted(z for z in available_timezones() if "/" in z)]]
    units = _labelled(*ALLOWED_VALUES["duration_unit"])
    increments = _labelled("1/1", "6/6", "18/6", "30/1", "30/6", "30/30", "60/1", "60/6", "60/30", "60/60")
    times = ("minute", "second", "increment")
    rate_units = [(time, f"Per {time}") for time in times] + [(f"cents/{t}", f"Cents or pence per {t}") for t in times]
    roundings = [(f"{n}{up}", f"{n} decimals{how}") for n in "234" for up, how in (("", ""), ("-up", ", rounded up"))]
    currencies = "EUR USD GBP AED AUD BRL CAD CHF CNY CZK DKK HKD HUF INR JPY MXN NOK NZD PLN RON SEK SGD TRY ZAR"
    parts = [("incremental", "Each has its own duration"), ("cumulative", "Each has the duration so far")]
    rate_by = [("number", "Dialled number"), ("lrn", "Routing number (LRN)")]
    return [
        Control("invoice_timezone", "invoice", "Invoice time zone", values=zones),
        Control("include_lines", "invoice", "Lines to count as calls", "list", example="Text on the line"),
        Control("exclude_lines", "invoice", "Lines that are not calls", "list", example="e.g. rental, SMS"),
        Control("replaced_invoice", "invoice", "Files that another replaces", "list", example="e.g. first.pdf"),
        Control("added_invoice", "invoice", "Files to add up", "list", example="e.g. a.pdf, b.pdf"),
        Control("period", "ours", "Period", "period"),
        Control("switch", "ours", "Switch", values=_switches()),
        Control("timezone", "ours", "Time zone", values=zones),
        Control("encoding", "ours", "Text encoding", values=list(CODE_PAGES.items())),
        Control("dates", "ours", "Date order", values=_labelled(*ALLOWED_VALUES["dates"])),
        Control("duration_unit", "ours", "Duration unit", values=units),
        Control("part_durations", "ours", "Partial records", values=parts),
        Control("post_dial_unit", "ours", "Post-dial delay unit", values=_labelled(*ALLOWED_VALUES["post_dial_unit"])),
        Control("ringing", "ours", "Ringing in the durations", values=[("billed", "Bill it")]),
        Control("country", "ours", "Country of national numbers", values=_countries()),
        Control("strip_prefix", "ours", "Prefixes to remove", "list", example="e.g. 4401, 9"),
        Control("direction", "ours", "Direction", values=_labelled(*ALLOWED_VALUES["direction"])),
        Control("inbound", "ours", "Inbound calls", "list", example="e.g. CallType=Origination"),
        Control("where", "ours", "Filter", "conditions"),
        Control("currency", "price", "Currency", values=_labelled(*currencies.split())),
        Control("increment", "price", "Default increment", values=increments),
        Control("rate_unit", "price", "Rate unit", values=rate_units),
        Control("call_rounding", "price", "Rounding per call", values=roundings),
        Control("prefix_increment", "price", "Increments by prefix", "list", example="e.g. 52=60/60, 220=60/1"),
        Control("deck_timezone", "price", "Deck time zone", values=zones),
        Control("peak_hours", "price", "Peak hours", "text", example="e.g. Mon-Fri 07:00-19:00"),
        Control("deck_prefix", "price", "Tech prefix in the deck", "text", example="e.g. 9901"),
        Control("confirm_note", "price", "Confirmed notes", "list"),
        Control("rate_by", "price", "Rate by", values=rate_by),
        Control("holiday", "price", "Public holidays", "list", example="e.g. 2026-12-25"),
        Control("theirs_timezone", "theirs", "Supplier's time zone", values=zones),
        Control("theirs_duration_unit", "theirs", "Supplier's duration unit", values=units),
        Control("theirs_part_durations", "theirs", "Supplier's partial records", values=parts),
        Control("talk_tolerance", "theirs", "Duration tolerance (seconds)", "seconds", example="2"),
        Control("time_tolerance", "theirs", "Time tolerance (seconds)", "seconds", example="Automatic"),
    ]


def capitalise(text: str) -> str:
    """Return a text with a capital first letter."""
    return text[:1].upper() + text[1:]
