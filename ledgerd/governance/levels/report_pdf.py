"""Writes a member's monthly report as a PDF, with a chart of each level by day.

Source: docs/operate/service-levels.md, "The monthly report".
"""

from calendar import month_name, monthrange
from collections.abc import Sequence
from typing import Final

from ledger.genesis import Genesis, chain_id_of
from ledgerd.base.runtime.pdf_page import GOOD, INK, MARGIN_MM, RULE, SOFT, WARN, WIDTH_MM, Column, Page, open_page
from ledgerd.base.schemas.levels import LevelResult, LevelResults, MonthResults
from ledgerd.governance.levels.established import Judge, describe_doubt
from ledgerd.governance.levels.report_tables import figures_of
from ledgerd.governance.levels.results import describe_adoption, describe_range, describe_result, format_share, level_in
from ledgerd.governance.service_level import PPM, explain_level, format_limit

CHART_MM: Final = 30
AXIS_MM: Final = 16
"""The width of the labels to the left of a chart."""
LEVEL_MM: Final = 85
"""The room that a level needs, so that its verdict and its chart stay on one page."""
_COLOURS: Final = {"met": GOOD, "breached": WARN}
_FIGURE_COLUMNS: Final[tuple[Column, ...]] = ((124, "L"), (50, "R"))
_SUMMARY_COLUMNS: Final[tuple[Column, ...]] = ((60, "L"), (22, "R"), (20, "R"), (20, "R"), (20, "R"), (32, "R"))
_SUMMARY_TITLES: Final = ("Level", "Covered", "Bad", "Share", "Limit", "Verdict")


def report_pdf(results: MonthResults, genesis: Genesis, assumptions: Sequence[str], signed_file: str = "") -> bytes:
    """Return the report of one member.

    assumptions: how its energy was estimated. signed_file: the name of the JSON file with the same counts, if any.
    """
    judge = Judge.of_month(genesis, results)
    (member,) = results.members
    year, month = map(int, results.month.split("-"))
    title = f"Service report of {member.member_id} for {month_name[month]} {year}"
    with open_page((), [genesis.name, signed_file], (), title) as page:
        page.file.set_title(title)
        page.begin()
        page.row([title], size=16, is_bold=True)
        page.row(
            [f"Calls that were set up in this month (UTC), as recorded on the ledger {genesis.name}."], colour=SOFT
        )
        page.row([describe_range(results)], colour=WARN if results.is_partial else SOFT)
        page.heading("Service levels")
        _write_summary(page, results, judge)
        page.heading("Calls, quality and energy")
        for figure in figures_of(member):
            page.row([figure.title, figure.text], _FIGURE_COLUMNS, has_rule=True)
        for sentence in assumptions if member.energy_records else ():
            page.row([sentence], size=8, colour=SOFT)
        for level in results.levels:
            _write_level(page, level, judge, monthrange(year, month)[1])
        page.heading("About this report")
        origin = "This copy is not signed. The member can supply a signed report, which anyone can verify."
        if signed_file:
            origin = f"The member has signed these counts in {signed_file}, which ledger-verify checks."
        text = (
            f"{origin} Anyone with access to the ledger can recount them. They show what the member recorded, "
            "not what callers heard. A transit call with two records counts as two attempts."
        )
        page.row([text], size=8, colour=SOFT)
        page.row([f"Chain ID {chain_id_of(genesis).hex()}"], size=8, colour=SOFT)
        return bytes(page.file.output())


def _write_summary(page: Page, results: MonthResults, judge: Judge) -> None:
    if not results.levels:
        page.row(["No service level was in force."])
        return
    page.row(_SUMMARY_TITLES, _SUMMARY_COLUMNS, size=8, colour=SOFT, has_rule=True)
    for level in results.levels:
        (result,) = level.members
        counts = f"{result.covered:,}", f"{result.bad:,}", format_share(result.bad, result.covered)
        verdict = judge.verdict(level, result)
        cells = level.name, *counts, format_limit(level.max_ppm), verdict
        page.row(cells, _SUMMARY_COLUMNS, colour=_COLOURS.get(verdict, INK), has_rule=True)


def _write_level(page: Page, level: LevelResults, judge: Judge, days: int) -> None:
    (result,) = level.members
    if page.file.will_page_break(LEVEL_MM):
        page.begin()
    verdict = judge.verdict(level, result)
    page.heading(f"Level {level.name}: {verdict}")
    outcome = describe_result(level.max_ppm, result)
    page.row([f"{outcome[0].upper()}{outcome[1:]}."], colour=_COLOURS.get(verdict, INK))
    if doubt := judge.doubt(level, result):
        page.row([describe_doubt(doubt)], size=8)
    if result.covered:
        page.row(["Share of bad calls by day. The dashed line is the month's limit."], size=8, colour=SOFT)
        _draw_chart(page, level.max_ppm / PPM, result, days)
    page.row([" ".join([*explain_level(level_in(level)), describe_adoption(level)])], size=8, colour=SOFT)


def _draw_chart(page: Page, limit: float, result: LevelResult, days: int) -> None:
    file = page.file
    shares = {int(day.day[-2:]): day.bad / day.covered for day in result.days if day.covered}
    top = min(1.0, 1.2 * max(limit, *shares.values())) or 0.01
    left_mm = MARGIN_MM + AXIS_MM
    right_mm = MARGIN_MM + WIDTH_MM
    base_mm = file.get_y() + 3 + CHART_MM
    step_mm = (right_mm - left_mm) / days
    with file.local_context(text_color=SOFT, draw_color=RULE):
        file.set_font_size(7)
        for part in (0, 0.5, 1):
            y_mm = base_mm - part * CHART_MM
            file.line(left_mm, y_mm, right_mm, y_mm)
            file.text(MARGIN_MM, y_mm + 1, f"{100 * part * top:.3g} %")
        for day in range(1, days + 1):
            x_mm = left_mm + (day - 1) * step_mm
            file.text(x_mm + (step_mm - file.get_string_width(str(day))) / 2, base_mm + 3.5, str(day))
            if day in shares:
                # A day without a bad call keeps a thin bar, which tells it from a day without calls.
                height_mm = max(0.4, CHART_MM * shares[day] / top)
                file.set_fill_color(*(WARN if shares[day] > limit else GOOD))
                file.rect(x_mm + 0.6, base_mm - height_mm, step_mm - 1.2, height_mm, style="F")
        file.set_draw_color(*INK)
        file.set_dash_pattern(dash=1.2, gap=0.8)
        file.line(left_mm, base_mm - CHART_MM * limit / top, right_mm, base_mm - CHART_MM * limit / top)
    file.set_y(base_mm + 5)
