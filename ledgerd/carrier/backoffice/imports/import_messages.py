"""The request and the result of importing a call file, and the messages between the service and its reader."""

from statistics import median_low
from typing import Any, Final, Literal, NamedTuple

import msgspec

from ledgerd.base.schemas.types import Count, MemberName
from ledgerd.carrier.backoffice.imports.checks.source_messages import ChargeComparison, FileSource, SavedProfileUse
from ledgerd.carrier.backoffice.imports.rereading.imported_rows import RowDigest
from ledgerd.carrier.installation.reconciliation import Size
from ledgerd.cdr.files.file_summary import CallDoubt, RecordNumbers
from ledgerd.cdr.trunks.declarations import TrunkDeclaration
from ledgerd.file_checks.verdict.choices import Choices
from ledgerd.file_checks.web.controls import Control
from ledgerd.file_checks.web.messages import FileColumns, Question

ZONE_QUESTION: Final = "The times in this file have no time zone. Choose it in the “Time zone” setting."


class ImportRequest(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """How to read a file of the carrier's own calls."""

    is_preview: bool = False
    """Only report what would be imported."""
    choices: dict[str, Any] = {}
    """Such as `timezone`, `dates` and `ours_columns`, or the `choices` of an answer in the preview."""
    saved_profile: SavedProfileUse = "answers"
    """What the profile for files with these columns does. `answers`: it only answers questions. `use`: it applies
    as a whole. `replace`: it is not read. With the last two, an import saves the columns as confirmed."""
    partner: MemberName | None = None
    """With `direction` and `product`: whose calls these are, if the file names no trunks."""
    direction: Literal["outgoing", "incoming"] = "outgoing"
    product: str = ""
    before_ms: Count | None = None
    """Import only the calls that were set up before this time."""
    includes_reread: bool = False
    """Also import the rows that an earlier import read differently. They become further calls."""


class ImportJob(msgspec.Struct, frozen=True, kw_only=True):
    """A file in the reader's directory, with the service's settings."""

    file: str
    request: ImportRequest
    choices: Choices
    saved_profiles: dict[str, Choices] = {}
    sources: dict[str, Any]
    region: str
    carrier: str
    assigned: dict[str, Any]
    declared: dict[str, TrunkDeclaration]
    oldest_end_ms: int


class SampleCall(msgspec.Struct, frozen=True, kw_only=True):
    """A call as it was read."""

    setup_ms: int
    seconds: int
    caller: str
    called: str


class ImportReport(msgspec.Struct, kw_only=True, tag=True):
    """What a file contains, and how it was read. Nothing is imported while there is a refusal or a question."""

    refusal: str = ""
    questions: list[Question] = []
    is_imported: bool = False
    file_id: str = ""
    """Once it is imported, the `id` of the file among those of the sources."""
    platform: str = ""
    """Empty for an export, whose calls may not have the IDs of the platform's own CDRs."""
    names_no_trunks: bool = False
    choices: Choices
    controls: list[Control] = []
    columns: FileColumns | None = None
    source: FileSource = msgspec.field(default_factory=FileSource)
    comparison: ChargeComparison | None = None
    """For a file that has the switch's own charges or billed durations."""
    doubts: list[CallDoubt] = []
    """They become questions of the source, unless a person has already decided them."""
    calls: int = 0
    answered: int = 0
    seconds: int = 0
    first_ms: int = 0
    last_ms: int = 0
    parts: int = 0
    """Records of a part of a call, such as its start or its quality."""
    too_old: int = 0
    too_old_answered: Size = msgspec.field(default_factory=Size)
    too_old_until_ms: int = 0
    """These answered calls were set up before this time."""
    too_new: int = 0
    excluded: int = 0
    """The rows that are no calls, such as totals. Of an export, also those that do not match the filter, are
    internal, or are calls to names or short codes."""
    unreadable: dict[str, int] = {}
    """Rows by cause. They become rejected calls."""
    by_partner: dict[str, int] = {}
    """Calls by the present trunks; an empty name stands for unassigned ones."""
    sample: list[SampleCall] = []
    already_received: int = 0
    """The answered calls of the same hours that the service had received before."""
    reread: int = 0
    """The calls that an earlier import read differently. They are skipped without `includes_reread`."""
    repeated: int = 0
    """The rows of a table that an earlier import read as the same calls."""

    @property
    def begin_ms(self) -> int:
        """About when the first rows were set up; 0 if there are no calls."""
        return median_low([call.setup_ms for call in self.sample] or [0])


class NewTrunks(msgspec.Struct, frozen=True, tag=True):
    """The trunks to declare for a file that names none."""

    trunks: dict[str, TrunkDeclaration]


class FileNumbers(msgspec.Struct, frozen=True, tag=True):
    """The record numbers of a file that has been imported."""

    numbers: RecordNumbers


class ReadDocument(NamedTuple):
    """A CDR of the file."""

    data: bytes
    line: int
    fault: str
    reading: bytes
    """Its call as ``encode_call`` returns it, so that the service need not parse it again; may be empty."""


class Batch(msgspec.Struct, frozen=True, tag=True):
    """Documents to store together."""

    kind: int
    documents: list[ReadDocument]
    """Empty in a preview."""
    rows: list[RowDigest | None]
    """One for each document, also in a preview; None unless it is a call that the settings can change."""
    layout: str = ""
    """With ``begin_ms``, as in the file's report."""
    begin_ms: int = 0
    percent: int = 100
    """How much of the file has been read with it."""
    trunks: frozenset[str] = frozenset()
    """The trunks and switches that some of its calls name."""
    switches: frozenset[str] = frozenset()
    """Only the switches."""
