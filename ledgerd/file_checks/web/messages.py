"""The messages between the page, the server and the process that runs a check.

Amounts are formatted text: the page shows them, and calculates none.
"""

from typing import Annotated, Final

from msgspec import Meta, Raw, Struct

from ledgerd.file_checks.verdict.choices import Choices

ROLES: Final = ("invoice", "ours", "price", "theirs")
"""What a file is for. ``Choices.ROLE_columns`` names its columns."""

ShortText = Annotated[str, Meta(max_length=100)]
LongText = Annotated[str, Meta(max_length=2_000)]


class RunCheck(Struct, tag=True):
    """Check the files, given as their names by role."""

    files: dict[str, list[str]]
    choices: Choices


class ListCalls(Struct, tag=True):
    """List some of the calls behind a line."""

    line: Annotated[int, Meta(ge=0, lt=2**31)]
    offset: Annotated[int, Meta(ge=0, lt=2**31)] = 0


class WritePackage(Struct, tag=True, forbid_unknown_fields=True):
    """Write the dispute package, with these details in its letter."""

    sender: LongText = ""
    supplier: LongText = ""
    reference: ShortText = ""
    remarks: LongText = ""


Request = RunCheck | ListCalls | WritePackage


class Reply(Struct):
    """A message of the check's process: any number with a step, then one with a result or a refusal."""

    step: str = ""
    result: Raw = Raw(b"null")
    refusal: str = ""


class PageTable(Struct):
    """A table of text whose first ``text_columns`` columns are left-aligned."""

    title: str
    names: list[str]
    rows: list[list[str]]
    text_columns: int


class Figure(Struct):
    """A headline figure."""

    label: str
    value: str
    note: str = ""


class Answer(Struct):
    """An answer to a question, and the choices with which to check again."""

    label: str
    choices: Choices
    id: str = ""
    """In the service: identifies an answer that choices cannot express."""


class Question(Struct):
    """An assumption that makes the result provisional."""

    text: str
    answers: list[Answer]


class Chart(Struct):
    """Bars: for each label, a value of each series."""

    title: str
    unit: str
    series: list[str]
    labels: list[str]
    values: list[list[str]]
    note: str = ""


class PageLine(Struct):
    """A line of the invoice, or a destination."""

    name: str
    numbers: str
    cells: list[str]
    """Calls, minutes and amount, each the supplier's and ours; then the difference."""
    reasons: list[str]
    has_calls: bool


class ColumnChoice(Struct):
    """A drop-down list for the column of a field."""

    field: str
    label: str
    column: str = ""
    format: str = ""
    is_used: bool = False


class FileColumns(Struct):
    """How the files of one role were read."""

    names: list[str]
    columns: list[ColumnChoice]
    remarks: list[str]
    allows_none: bool
    """A field can be declared to have no column."""


class Findings(Struct, kw_only=True):
    """What the page shows of a finished check."""

    title: str
    verdict: str
    tone: str
    """``good``, ``bad`` or ``provisional``."""
    figures: list[Figure]
    questions: list[Question]
    notes: list[str]
    settled: list[str]
    """Assumptions that the files settle, or that hardly move the result."""
    reconciliations: list[PageTable]
    details: list[PageTable]
    days: Chart
    destinations: Chart
    lines_title: str
    line_names: list[str]
    lines: list[PageLine]
    has_package: bool
    """Whether a dispute package can be written."""
    package_note: str
    invoice_number: str = ""
    """The one that the letter names unless the user enters another."""


class Outcome(Struct, kw_only=True):
    """The result of a check: its findings, or why the files were refused."""

    findings: Findings | None = None
    refusal: str = ""
    settings: list[str] = []
    """The controls that the refusal points to, such as ``country`` or ``ours_columns.called``."""
    files: dict[str, FileColumns] = {}
