"""Runs the invoice check or the comparison, and presents either as lines with two amounts and their calls."""

from collections import defaultdict
from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager
from dataclasses import dataclass
from datetime import date, tzinfo
from pathlib import Path
from typing import Final, NamedTuple
from zoneinfo import ZoneInfo

from ledgerd.base.runtime.count_format import format_count
from ledgerd.base.tables.file_reading import FileReading
from ledgerd.file_checks.calls.call_file_pricing import PricedFiles
from ledgerd.file_checks.calls.comparison import Comparison
from ledgerd.file_checks.calls.doubts import TRAFFIC, are_unrelated
from ledgerd.file_checks.calls.report import PAGE_ROWS, ComparisonReport
from ledgerd.file_checks.invoices.explanation import Reason, round_amount, round_reasons
from ledgerd.file_checks.invoices.invoice_check import InvoiceCheck, check_invoice
from ledgerd.file_checks.invoices.line_check import CALL_REASONS
from ledgerd.file_checks.invoices.other_charges import OtherCharges
from ledgerd.file_checks.invoices.report import invoice_report
from ledgerd.file_checks.invoices.versions import SEVERAL_INVOICES
from ledgerd.file_checks.verdict.assumptions import Assumption
from ledgerd.file_checks.verdict.choices import Choices
from ledgerd.file_checks.verdict.report import Report
from ledgerd.file_checks.web.call_table import create_call_table, has_charges
from ledgerd.rating.decks.price_conditions import country_code_sql
from ledgerd.rating.money import TOTAL_PLACES

ROUNDING: Final = "rounding"
_NO_OTHER_CHARGES: Final = OtherCharges()
_REASONS: Final = CALL_REASONS | {
    "mischarged": ("price", "{} billed differently from the rate deck"),
    "unrated": ("no price", "{} without a rate in the deck"),
    "rounded": (ROUNDING, "rounding of each call's charge"),
}
"""The kind and the text of the reason for a difference, by the outcome of the calls."""


class Usage(NamedTuple):
    """One side's figures; None where an invoice gives none. The amount is in 10^-4 of the currency."""

    calls: int | None
    seconds: int | None
    amount: int


class Line(NamedTuple):
    """Lines of the invoice that share their calls, or else a destination."""

    name: str
    numbers: tuple[int, ...]
    """Its line numbers on the invoice."""
    theirs: Usage
    ours: Usage
    reasons: tuple[Reason, ...]

    @property
    def difference(self) -> int:
        """Return the supplier's amount less ours."""
        return self.theirs.amount - self.ours.amount

    @property
    def differs(self) -> bool:
        """Return whether it differs for another reason than rounding."""
        return any(reason.kind != ROUNDING for reason in self.reasons)


@dataclass(frozen=True, kw_only=True)
class CheckedFiles:
    """An open check. Amounts are in 10^-4 of the currency.

    Attributes:
        files: the calls, with the table ``page_call``, whose ``line`` is an index in ``lines``.
        choices: the user's choices, with those that the files settled.
        lines: the largest difference first. They add up to both amounts.
        amount_theirs: what the invoice or their file charges, or else what their calls cost by the deck.
        decimals: of the lines' amounts.
        zone: the time zone of days and times.
        days: the first and last day of the period; None if there are no answered calls.
        lacks_period: the invoice states no period, so all calls are included.
        other_charges: what the invoice charges besides ``amount_theirs``, without tax and earlier balances.
        invoice_number: empty if none was found.
        repeated: their rows that charge for a call again, which are in neither amount; None beside an invoice.
        is_signed: ``amount_ours`` is what both carriers have signed for these days, so only an excess is disputed.
    """

    files: PricedFiles
    choices: Choices
    report: Report
    assumptions: list[Assumption]
    readings: list[FileReading]
    lines: list[Line]
    has_invoice: bool
    amount_theirs: int
    amount_ours: int
    currency: str
    decimals: int
    zone: tzinfo
    days: tuple[date, date] | None
    lacks_period: bool = False
    other_charges: OtherCharges = _NO_OTHER_CHARGES
    invoice_number: str = ""
    repeated: Usage | None = None
    is_signed: bool = False

    @property
    def has_rates(self) -> bool:
        """Return whether there is a rate deck. Without one, all amounts are zero."""
        return bool(self.files.price_list.lengths)

    @property
    def difference(self) -> int:
        """Return the supplier's amount less ours."""
        return self.amount_theirs - self.amount_ours

    @property
    def has_claim(self) -> bool:
        """Return whether the supplier's amount is higher than ours, and not only because of rounding."""
        return self.difference > 0 and (self.is_signed or bool(self.disputed))

    @property
    def claim(self) -> int:
        """Return what the letter disputes. Neither calls nor other charges reduce it if they are too low."""
        return (self.difference if self.has_claim else 0) + self.other_charges.disputed

    @property
    def disputed(self) -> list[int]:
        """Return the indexes of the lines to put to the supplier. With a rate deck, their amounts must differ."""
        if self.is_signed and self.difference <= 0:
            return []
        lines = enumerate(self.lines)
        return [index for index, line in lines if line.differs and (line.difference or not self.has_rates)]

    @property
    def open_subjects(self) -> list[str]:
        """Return the subjects of the assumptions that make the result provisional."""
        return list(dict.fromkeys(each.guess.subject for each in self.assumptions if each.is_provisional))

    @property
    def is_same_traffic(self) -> bool:
        """Return whether the files describe the same calls, without which there is nothing to put to the supplier."""
        comparison = self.files if isinstance(self.files, Comparison) else None
        return TRAFFIC not in self.open_subjects and not (comparison and are_unrelated(comparison))

    @property
    def has_letter(self) -> bool:
        """Return whether a letter can be written. One about two versions of an invoice would dispute their sum."""
        return self.is_same_traffic and SEVERAL_INVOICES not in self.open_subjects

    @property
    def their_label(self) -> str:
        """Return the heading for ``amount_theirs``."""
        return "Invoiced" if self.has_invoice else "Charged" if has_charges(self.files) else "Supplier"


@contextmanager
def check_files(
    files: Mapping[str, list[Path]], choices: Choices, *, has_their_period: bool = False
) -> Iterator[CheckedFiles]:
    """Check an invoice, or compare two call files if there is none. files: by role. Raises ConfigError.

    has_their_period: as in ``ComparisonReport``.
    """
    ours = files["ours"]
    theirs = files.get("theirs")
    decks = files.get("price")
    if "invoice" in files:
        with check_invoice(files["invoice"], ours, files["price"], choices, theirs=theirs) as check:
            yield _from_invoice(check)
    else:
        result = ComparisonReport(
            ours, files["theirs"], decks, choices.checked(), has_details=True, has_their_period=has_their_period
        )
        with closing(result):
            yield _from_comparison(result)


def _from_invoice(check: InvoiceCheck) -> CheckedFiles:
    check.create_line_calls()
    create_call_table(check.files, check.zone)
    lines = [
        Line(
            name=line.name,
            numbers=tuple(each.number for each in line.lines),
            theirs=Usage(line.calls, line.seconds, line.amount),
            ours=Usage(line.calls_ours, line.seconds_ours, line.amount_ours),
            reasons=line.reasons,
        )
        for line in check.lines
    ]
    return CheckedFiles(
        files=check.files,
        choices=check.choices,
        report=invoice_report(check, PAGE_ROWS),
        assumptions=check.assumptions,
        readings=check.readings,
        lines=lines,
        has_invoice=True,
        amount_theirs=check.amount,
        amount_ours=check.amount_ours,
        currency=check.currency,
        decimals=check.decimals,
        zone=check.zone,
        days=check.period or check.days,
        lacks_period=check.period is None,
        other_charges=check.other_charges,
        invoice_number=check.number,
    )


def _from_comparison(result: ComparisonReport) -> CheckedFiles:
    files = result.comparison
    zone = ZoneInfo(files.choices.timezone or "UTC")
    ours, theirs, *_ = files.totals().amounts.values()
    theirs = files.amount_charged or 0 if has_charges(files) else theirs
    ours, theirs = (round_amount(units, TOTAL_PLACES) if files.price_list.lengths else 0 for units in (ours, theirs))
    _group_by_destination(files)
    create_call_table(files, zone)
    lines = _destination_lines(files)
    rest = [
        total - sum(getattr(line, side).amount for line in lines)
        for side, total in (("theirs", theirs), ("ours", ours))
    ]
    if any(rest):
        reasons = round_reasons([], rest[0] - rest[1], TOTAL_PLACES)
        lines.append(Line("Rounding", (), Usage(None, None, rest[0]), Usage(None, None, rest[1]), tuple(reasons)))
    repeats, repeated_amount = files.charges.repeated() if files.charges and has_charges(files) else (0, 0)
    first, last = files.first_row("SELECT min(time)::DATE, max(time)::DATE FROM page_call")
    return CheckedFiles(
        files=files,
        choices=files.choices,
        report=result.to_report(PAGE_ROWS),
        assumptions=result.assumptions,
        readings=files.readings(),
        lines=lines,
        has_invoice=False,
        amount_theirs=theirs,
        amount_ours=ours,
        currency=files.price_list.currency,
        decimals=TOTAL_PLACES,
        zone=zone,
        days=first and (first, last),
        repeated=Usage(repeats, None, repeated_amount) if repeats else None,
    )


def _group_by_destination(files: PricedFiles) -> None:
    """Create ``line_call`` with a line for each destination, or each country code where the deck names none."""
    charged = " OR row IN (SELECT row FROM charged WHERE charge <> 0)" if has_charges(files) else ""
    name = f"coalesce(nullif(destination, ''), '+' || {country_code_sql('CAST(number AS VARCHAR)')}, 'Unknown')"
    name = f"CASE WHEN is_national THEN 'Numbers without a country code' ELSE {name} END"
    calls = " UNION ALL ".join(
        f"""SELECT '{side}' AS side, row, {name} AS name FROM {side} LEFT JOIN {side}_price USING (row)
        WHERE answer_ms IS NOT NULL{charged if side == "theirs" else ""}"""
        for side in files.sides
    )
    files.db.execute(f"""CREATE TEMP TABLE line_call AS WITH calls AS MATERIALIZED ({calls}),
        lines AS (SELECT row_number() OVER (ORDER BY name) - 1 AS line, name FROM calls GROUP BY name)
        SELECT line, calls.* FROM calls JOIN lines USING (name)""")


def _destination_lines(files: PricedFiles) -> list[Line]:
    """Return the totals of each destination, the largest difference first, and renumber ``page_call`` to match."""
    reasons = _destination_reasons(files)
    # If their file has billed durations, the minutes of a line are comparable only with our billed ones.
    is_nearer = "abs(their_seconds - billed) < abs(their_seconds - seconds)"
    (is_billed,) = files.first_row(f"SELECT avg(({is_nearer})::INT) > 0.5 FROM page_call WHERE billed <> seconds")
    our_seconds = "coalesce(billed, seconds)" if is_billed else "seconds"
    rows = files.db.execute(f"""SELECT line, any_value(name), count(their_seconds), coalesce(sum(their_seconds), 0),
            coalesce(round(sum(their_amount)), 0)::BIGINT, count(seconds), coalesce(sum({our_seconds}), 0),
            coalesce(sum(amount), 0)
        FROM page_call JOIN (SELECT DISTINCT line, name FROM line_call) USING (line) GROUP BY line ORDER BY line""")
    lines = []
    for index, name, their_calls, their_seconds, their_amount, calls, seconds, amount in rows.fetchall():
        theirs = Usage(their_calls, their_seconds, round_amount(their_amount, TOTAL_PLACES))
        ours = Usage(calls, seconds, round_amount(amount, TOTAL_PLACES))
        # A reason that costs less than a cent, as all do without a deck, still shows which calls differ.
        rounded = round_reasons(reasons[index], theirs.amount - ours.amount, TOTAL_PLACES)
        texts = {reason.text for reason in rounded}
        small = [why._replace(amount=0) for why in reasons[index] if why.text not in texts]
        lines.append(Line(name, (), theirs, ours, (*rounded, *small)))
    order = sorted(range(len(lines)), key=lambda index: _rank(lines[index]), reverse=True)
    files.db.execute(
        """UPDATE page_call SET line = place FROM (SELECT unnest($1) AS old, unnest(range(len($1))) AS place)
        WHERE line = old""",
        [order or [0]],
    )
    return [lines[index] for index in order]


def _rank(line: Line) -> tuple[int, int, int]:
    return abs(line.difference), abs((line.theirs.seconds or 0) - (line.ours.seconds or 0)), line.ours.amount


def _destination_reasons(files: PricedFiles) -> defaultdict[int, list[Reason]]:
    """Return the reasons by line: how the records differ, and how the supplier's charges differ from the deck."""
    rows = files.db.execute("""
        SELECT line, outcome, count(*), sum(coalesce(their_price, 0) - coalesce(amount, 0))::BIGINT FROM page_call
        GROUP BY ALL
        UNION ALL SELECT line,
            CASE WHEN is_mischarged THEN 'mischarged' WHEN their_price IS NULL THEN 'unrated' ELSE 'rounded' END,
            count(*), round(sum(coalesce(their_amount, 0) - coalesce(their_price, 0)))::BIGINT
        FROM page_call WHERE is_mischarged OR coalesce(their_amount, 0) <> coalesce(their_price, 0) GROUP BY ALL
        ORDER BY ALL""").fetchall()
    reasons: defaultdict[int, list[Reason]] = defaultdict(list)
    for line, outcome, calls, amount in rows:
        kind, text = _REASONS.get(outcome, ("unexplained", "{} recorded differently in the two files"))
        if outcome not in {"matched", "rounded"} or round_amount(amount, TOTAL_PLACES):
            reasons[line].append(Reason(kind, amount, text.format(format_count(calls, "call"))))
    return reasons
