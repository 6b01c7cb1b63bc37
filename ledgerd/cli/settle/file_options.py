"""The options that ``ledgerctl compare`` and ``ledgerctl invoice`` share, and how both write their results."""

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from json import dumps
from pathlib import Path
from typing import IO, TYPE_CHECKING, Annotated, Any, ClassVar

import typer

from ledger.errors import ConfigError, EncodingError, LedgerError
from ledger.texts import Setting
from ledgerd.base.runtime.clock import format_time, now_ms
from ledgerd.cli.common.day_names import resolve_days, today_in
from ledgerd.cli.common.report_files import describe_failure, is_stream, with_result, write_report

if TYPE_CHECKING:
    from ledgerd.cdr.databases.address import DatabaseAddress
    from ledgerd.file_checks.verdict.choices import Choices
    from ledgerd.file_checks.verdict.profiles import Profile
    from ledgerd.file_checks.verdict.report import Report


def column_names_option(file: str) -> Any:
    """Return the option that names the columns of a file. ``file``: the file, as the help text calls it."""
    return typer.Option(metavar="FIELD=COLUMN", help=f"Specify a column in {file} that is not detected automatically.")


@dataclass(frozen=True)
class DeckOptions:
    """Options that answer the questions that a rate deck leaves open."""

    HELP_SECTION: ClassVar[str] = "Reading the rate deck"

    price_columns: Annotated[list[str] | None, column_names_option("the rate decks")] = None
    dates: Annotated[
        str, typer.Option(help="How to read dates such as 10/12/26: day-first, month-first or year-first.")
    ] = ""
    country: Annotated[str, typer.Option(help="Country in which the numbers were dialled, e.g. 44 or GB, or none.")] = (
        ""
    )
    increment: Annotated[
        str,
        typer.Option(metavar="FIRST/NEXT", help="Billing increment if the rate deck does not specify one, e.g. 60/60."),
    ] = ""
    rate_unit: Annotated[
        str,
        typer.Option(help="Unit of the rates: minute, second or increment. For rates in cents, use e.g. cents/minute."),
    ] = ""
    call_rounding: Annotated[
        str,
        typer.Option(
            metavar="DECIMALS",
            help="Round each call's charge to this many decimal places, e.g. 2, or 2-up to always round up.",
        ),
    ] = ""
    holiday: Annotated[list[str] | None, typer.Option(metavar="YYYY-MM-DD", help="A day billed at weekend rates.")] = (
        None
    )
    deck_timezone: Annotated[str, typer.Option(help="Time zone of the rate deck's dates and peak hours.")] = ""
    peak_hours: Annotated[str, typer.Option(help="When peak rates apply, e.g. 'Mon-Fri 07:00-19:00'.")] = ""
    deck_prefix: Annotated[
        str, typer.Option(metavar="DIGITS", help="Tech prefix to remove from the rate deck's codes, or none.")
    ] = ""
    encoding: Annotated[
        str, typer.Option(help="Code page of text that is not Unicode: cp1252, cp1250, cp1251, cp932 or gb18030.")
    ] = ""
    rate_by: Annotated[str, typer.Option(help="lrn | number: rate ported numbers by LRN or by dialled number.")] = ""
    confirm_note: Annotated[
        list[str] | None,
        typer.Option(metavar="KEY", help="Accept how a note or column was read. The question about it shows its key."),
    ] = None

    def given(self, **more: Any) -> dict[str, Any]:
        """Return the options that were given, as fields of ``Choices``. Raises ConfigError."""
        given = {name: value for name, value in (vars(self) | more).items() if not name.endswith("profile")}
        values = {name: value for name, value in given.items() if value not in (None, "", ())}
        for name, value in values.items():
            if isinstance(value, list):
                is_columns = name.endswith("columns")
                values[name] = parse_column_names(value, str(Setting(name))) if is_columns else tuple(value)
        return values


@dataclass(frozen=True)
class FileOptions(DeckOptions):
    """Options that say how to read files of calls, and how much two records of the same call may differ."""

    HELP_SECTION: ClassVar[str] = "Reading, matching and rating"

    profile: Annotated[
        Path | None,
        typer.Option(help="Read the settings for this supplier from a TOML file. Command-line options override them."),
    ] = None
    save_profile: Annotated[
        Path | None,
        typer.Option(help="After a successful check, save the settings to this file for use with --profile."),
    ] = None
    talk_tolerance: Annotated[
        float | None,
        typer.Option(
            metavar="SECONDS",
            help="Maximum difference between two durations that still match. [default: 2]",
            show_default=False,
        ),
    ] = None
    time_tolerance: Annotated[
        float | None,
        typer.Option(
            metavar="SECONDS",
            help="Maximum difference between the two start times of a call. [default: derived from the calls]",
            show_default=False,
        ),
    ] = None
    switch: Annotated[
        str,
        typer.Option(
            help="Switch that wrote our file: mvts, oracle, ribbon, sansay, vos3000, yeti or none. [default: detected]"
        ),
    ] = ""
    columns: Annotated[list[str] | None, column_names_option("both call files")] = None
    ours_columns: Annotated[list[str] | None, column_names_option("our file")] = None
    theirs_columns: Annotated[list[str] | None, column_names_option("their file")] = None
    timezone: Annotated[str, typer.Option(help="Time zone for timestamps without one, e.g. Europe/Vienna.")] = ""
    theirs_timezone: Annotated[str, typer.Option(help="Time zone of their file, if different.")] = ""
    duration_unit: Annotated[
        str, typer.Option(help="Unit of our durations, e.g. seconds, minutes or milliseconds.")
    ] = ""
    theirs_duration_unit: Annotated[str, typer.Option(help="Unit of their durations.")] = ""
    part_durations: Annotated[
        str, typer.Option(help="Durations in the partial records of our long calls: incremental or cumulative.")
    ] = ""
    theirs_part_durations: Annotated[str, typer.Option(help="Durations in their partial records.")] = ""
    strip_prefix: Annotated[
        list[str] | None, typer.Option(metavar="DIGITS", help="Tech prefix to remove from called numbers, or none.")
    ] = None
    where: Annotated[
        list[str] | None,
        typer.Option(
            metavar="COLUMN=VALUE",
            help="Include only calls that match this filter, e.g. trunk=alpha. Supports * and !=.",
        ),
    ] = None
    direction: Annotated[
        str, typer.Option(help="Which of our calls to include: outbound, inbound or all. [default: outbound]")
    ] = ""
    inbound: Annotated[
        list[str] | None,
        typer.Option(
            metavar="COLUMN=VALUE", help="A value that marks our inbound calls, or with != our outbound calls."
        ),
    ] = None
    currency: Annotated[
        str, typer.Option(help="Currency to use, if the rate deck has several or does not specify one.")
    ] = ""
    prefix_increment: Annotated[
        list[str] | None,
        typer.Option(metavar="PREFIX=FIRST/NEXT", help="Billing increment of all codes with a prefix, e.g. 52=60/60."),
    ] = None
    memory_mib: Annotated[
        int,
        typer.Option(
            help=("Memory limit; excess data is spilled to disk. [default: 3000, up to half of the machine's memory]"),
            show_default=False,
        ),
    ] = 0

    def to_choices(self, **more: Any) -> Choices:
        """Return the options as choices. more: the fields for a command's own options. Raises ConfigError."""
        return self._read_profile().with_options(self.given(**more)).checked()

    def resolve_period(self, period: str) -> str:
        """Return a period with dates in place of ``today`` and ``yesterday``, in the time zone of our file."""
        return resolve_days(period, lambda: today_in(self.timezone or self._read_profile().choices.timezone))

    def write_profile(self, choices: Choices) -> None:
        """Save the choices if ``--save-profile`` was given. Raises ConfigError."""
        from ledgerd.file_checks.verdict.profiles import format_profile

        if self.save_profile is not None:
            text = format_profile(self._read_profile()._replace(choices=choices))
            with _open_for_replacement(self.save_profile) as file:
                file.write(text)

    def _read_profile(self) -> Profile:
        from ledgerd.file_checks.verdict.profiles import Profile, read_profile

        return Profile() if self.profile is None else read_profile(self.profile)


def prepare_call_files(sources: Sequence[str], period: str, folder: Path, option: str) -> tuple[list[Path], list[str]]:
    """Return the paths of call files, and notes on calls that are missing from them or uncertain.

    Calls of a database or capture are written to a file in ``folder``.
    Raises ConfigError, or EncodingError for a capture that cannot be read.
    """
    from ledgerd.cdr.databases.address import is_database_address, parse_database_address

    prepared = [
        _export_database(parse_database_address(place, where=option), period, folder, option)
        if is_database_address(place)
        else _export_if_capture(Path(place), folder / f"{option.strip('-')}-{number}")
        for number, place in enumerate(sources)
    ]
    return [path for path, _ in prepared], [note for _, notes in prepared for note in notes]


def _export_if_capture(path: Path, folder: Path) -> tuple[Path, list[str]]:
    from ledgerd.cli.common.reading_progress import reading_progress
    from ledgerd.file_checks.calls.capture_calls import export_capture_calls, is_capture_file

    if not is_capture_file(path):
        return path, []
    folder.mkdir()
    with path.open("rb") as stream, reading_progress(stream, path.name) as read:
        try:
            exported = export_capture_calls(read, folder / f"{path.name}.csv")
        except EncodingError as error:
            raise EncodingError(error.sentence().removeprefix("file: "), where=str(path)) from None
    summary, *doubts = (f"{path.name}: {note}" for note in exported.notes)
    typer.echo(summary, err=True)
    return exported.file, doubts


def _export_database(address: DatabaseAddress, period: str, folder: Path, option: str) -> tuple[Path, list[str]]:
    from ledgerd.file_checks.calls.database_calls import export_database_calls
    from ledgerd.rating.periods import parse_period

    if not period:
        raise ConfigError("--period is required for a database", where=option, expected="e.g. 2026-12 or 2026-12-10")
    # The other side may have a table of the same name.
    place = folder / option.strip("-")
    place.mkdir(exist_ok=True)
    exported = export_database_calls(address, parse_period(period, "--period"), place)
    return exported.file, [f"{exported.file.name}: {note}" for note in exported.notes]


def parse_column_names(texts: list[str] | None, option: str) -> dict[str, str]:
    """Parse texts such as ``called=B Number``; return the column name for each field. Raises ConfigError."""
    found = {}
    for text in texts or []:
        fact, equals, column = text.partition("=")
        if not (fact and equals and column):
            example = {"--invoice-columns": "amount=Total", "--price-columns": "rate=Cost"}.get(
                option, "called='B Number'"
            )
            raise ConfigError("invalid column mapping", option, f"FIELD=COLUMN, e.g. {example}", text)
        found[fact.strip()] = column.strip()
    return found


# -- results ---------------------------------------------------------------------------------------------------------


@dataclass(frozen=True)
class ReportOptions:
    """The options that name the files for a report."""

    HELP_SECTION: ClassVar[str] = "Reports"

    json: Annotated[Path | None, typer.Option(help="Write all figures to this file, as JSON.")] = None
    differences: Annotated[Path | None, typer.Option(help="Write all differences to this file, as CSV.")] = None
    html: Annotated[Path | None, typer.Option(help="Write a printable report to this file.")] = None
    xlsx: Annotated[Path | None, typer.Option(help="Write an Excel workbook to this file.")] = None

    @contextmanager
    def reporting_errors(self) -> Iterator[None]:
        """Replace the JSON file and the page if the check fails, so that they do not keep an earlier verdict."""
        from ledgerd.file_checks.verdict.report import Report, render_report_html

        try:
            yield
        except (Exception, KeyboardInterrupt) as error:
            message = describe_failure(error)
            # The first error is the one to report.
            if self.json is not None:
                with suppress(LedgerError):
                    write_report(self.json, with_result({}, exit_status=1, message=message))
            if self.html is not None and self.html.is_file():
                page = Report(f"The check failed at {format_time(now_ms())}", message, (), (), ())
                with suppress(LedgerError), _open_for_replacement(self.html) as file:
                    file.write(render_report_html(page))
            raise

    def write(
        self,
        *,
        figures: Callable[[], Any],
        write_differences: Callable[[IO[str]], object],
        render_page: Callable[[], str],
        write_workbook: Callable[[Path], object],
    ) -> None:
        """Write each file that the user has named, with the matching function. Raises ConfigError."""
        if self.json is not None:
            with _open_for_replacement(self.json) as file:
                file.write(
                    dumps({**figures(), "checked_at": format_time(now_ms())}, indent=1, ensure_ascii=False) + "\n"
                )
        if self.differences is not None:
            with _open_for_replacement(self.differences) as file:
                write_differences(file)
        if self.html is not None:
            with _open_for_replacement(self.html) as file:
                file.write(render_page())
        if self.xlsx is not None:
            with _path_for_replacement(self.xlsx) as beside:
                write_workbook(beside)


@contextmanager
def _path_for_replacement(path: Path) -> Iterator[Path]:
    """Yield the path of a temporary file, which replaces ``path`` if the context ends without an error."""
    is_replaced = not is_stream(path)
    beside = path.with_name(f".{path.name}.part")
    try:
        if is_replaced:
            # The findings have telephone numbers.
            beside.unlink(missing_ok=True)
            beside.touch(0o600, exist_ok=False)
        yield beside if is_replaced else path
        if is_replaced:
            beside.replace(path)
    except OSError as error:
        raise ConfigError("cannot be written", where=str(path), actual=error.strerror or error) from None
    finally:
        if is_replaced:
            beside.unlink(missing_ok=True)


@contextmanager
def _open_for_replacement(path: Path) -> Iterator[IO[str]]:
    """Yield an open text file, which replaces ``path`` if the context ends without an error."""
    with _path_for_replacement(path) as beside, beside.open("w", encoding="utf-8", newline="") as file:
        yield file


def print_report(report: Report) -> None:
    """Print a report."""
    from rich.table import Table as RichTable
    from rich.text import Text

    from ledgerd.cli.common.output import print_line, print_table
    from ledgerd.file_checks.verdict.report import Table

    print_line(report.title)
    print_line(report.verdict)
    for section in report.sections():
        print_line("")
        if section[0]:
            print_line(section[0])
        if not isinstance(section, Table):
            for line in section[1]:
                print_line(f"- {line}")
            continue
        table = RichTable(box=None, pad_edge=False)
        for place, name in enumerate(section.names):
            table.add_column(Text(name), justify="left" if place < section.text_columns else "right", overflow="fold")
        for row in section.rows:
            table.add_row(*(Text(cell if cell.isprintable() else ascii(cell)) for cell in row))
        print_table(table)
