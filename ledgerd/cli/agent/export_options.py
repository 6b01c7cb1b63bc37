"""The options with which ``ledgerctl connect`` is told how to read a call export."""

from dataclasses import dataclass
from typing import Annotated, Any, ClassVar

import typer

from ledgerd.cli.settle.file_options import parse_column_names


@dataclass(frozen=True)
class ExportOptions:
    """Each has the name and the meaning that it has in a profile of the file checks."""

    HELP_SECTION: ClassVar[str] = "Call exports"

    switch: Annotated[
        str,
        typer.Option(
            help="Switch that wrote the file: mvts, oracle, ribbon, sansay, vos3000, yeti or none. [default: detected]"
        ),
    ] = ""
    columns: Annotated[
        list[str] | None,
        typer.Option(metavar="FIELD=COLUMN", help="Specify a column that is not detected automatically."),
    ] = None
    encoding: Annotated[
        str, typer.Option(help="Code page of text that is not Unicode: cp1252, cp1250, cp1251, cp932 or gb18030.")
    ] = ""
    dates: Annotated[
        str, typer.Option(help="How to read dates such as 10/12/26: day-first, month-first or year-first.")
    ] = ""
    duration_unit: Annotated[
        str, typer.Option(help="Unit of the durations, e.g. seconds, minutes or milliseconds.")
    ] = ""
    part_durations: Annotated[
        str, typer.Option(help="Durations in the partial records of long calls: incremental or cumulative.")
    ] = ""
    ringing: Annotated[str, typer.Option(help="Set to billed to accept durations that include ringing.")] = ""
    country: Annotated[
        str, typer.Option(help="Country in which the numbers were dialled, or none. [default: the region]")
    ] = ""
    strip_prefix: Annotated[
        list[str] | None, typer.Option(metavar="DIGITS", help="Tech prefix to remove from called numbers, or none.")
    ] = None
    where: Annotated[
        list[str] | None,
        typer.Option(metavar="COLUMN=VALUE", help="Record only calls that match this filter. Supports * and !=."),
    ] = None
    direction: Annotated[str, typer.Option(help="How the file marks calls to suppliers: outbound, inbound or all.")] = (
        ""
    )
    inbound: Annotated[
        list[str] | None,
        typer.Option(metavar="COLUMN=VALUE", help="A value that marks inbound calls, or with != outbound calls."),
    ] = None

    def answers(self) -> dict[str, Any]:
        """Return the options that were given, as fields of ``Choices``. Raises ConfigError."""
        values = vars(self) | {"columns": parse_column_names(self.columns, "--columns")}
        return {name: tuple(value) if isinstance(value, list) else value for name, value in values.items() if value}
