"""Reads a switch's file of calls for import, and turns each row into a JSON document of the preset ``export``.

This serves the files that no adapter or other preset knows. ``ExportFile`` inherits the reader of the file checks, so
that an import and a check agree on what a file says. Unlike a check, it keeps both directions, all trunks and repeated
rows, and prices nothing: the *router* later finds each call's partners and duplicates.

Terms:

- A *trunk* is a connection to another carrier. A *transit* call has one on each *side*: it comes in from a customer and
  goes out to a supplier. A *leg* is one of these halves, written as a row of its own.
- A *partial record*, or *part*, is one of several rows that a switch writes during a long call.
- A *failed attempt* is a row for a supplier that did not connect a call, which was then offered to another.
- A row's *identity* is a hash of its times, its numbers and its *occurrence*, which tells similar rows apart. It stands
  in for the *Call-ID*, the switch's name for the call, if that is missing or too short to be unique.
- A *guess* is a choice of how to read the file, about which the user may be asked before the import. A *doubt*
  (``CallDoubt``) counts calls that may be billed wrongly even so.

An import takes these steps:

1. ``PricedFiles`` loads the tables ``ours``, ``ours_text`` and ``ours_excluded``, which ``call_table`` describes. It
   calls ``_choose_columns``, ``_prepare_calls`` and ``_price``, which are overridden here.
2. ``_create_view`` derives each call's times and international numbers.
3. The caller examines ``guesses`` and ``doubts``. If the user gives an answer, it opens the file again.
4. ``rows`` marks attempts, parts and repeats, and yields the documents.

Example. A row has ``Connect Time``, ``Duration (sec)``, ``CLI`` (the caller), ``CLD`` (the called number), ``Orig IP``
and ``Term IP``. Its document has these cells under their headers, and the addresses again as ``src_ip`` and ``dst_ip``,
by which trunks are recognised. ``as_read`` has the times in milliseconds, the numbers and the identity.

Invariants:

- A row is yielded as a call, yielded with a fault, or counted by ``count_skipped``.
- A row keeps the identity and the content hash that earlier releases gave it, or a second import could bill it again.
  The hash is of the document's text, so even the order of its keys matters. A row from which release 1.9 read other
  times has that reading in its details, by which its record is recognised.

Tests:

- tests/ledgerd/file_checks/exports/test_export_rows.py has identities, and the example as release 1.3 stored it.
- tests/ledgerd/file_checks/exports/test_answers_and_numbers.py has the doubts.
- tests/ledgerd/file_checks/exports/test_impossible_durations.py has the questions about durations.
- tests/ledgerd/file_checks/exports/test_partial_records.py has the parts.
"""

import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import cached_property, partial
from hashlib import file_digest
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import msgspec

from ledger.commitment import PRIVATE_TEXT_MAX
from ledger.errors import ConfigError, FieldError
from ledger.texts import Text
from ledgerd.base.tables.guesses import Alternative, Guess
from ledgerd.base.tables.phone_numbers import EXTENSION_DIGITS_MAX
from ledgerd.base.tables.sql import render_sql
from ledgerd.cdr.files.file_summary import CallDoubt, DoubtSubject, RecordNumbers
from ledgerd.cdr.platforms.mapping.export_rows import (
    DETAILS_FIELD,
    INBOUND_LEG,
    READING_FIELD,
    RowDetails,
    RowReading,
    make_export_call,
    row_identity,
)
from ledgerd.cdr.platforms.parsed_calls import SourceCall
from ledgerd.cdr.rows.export_ids import EXPORT_ID_FIELD, export_number, make_export_id
from ledgerd.cdr.trunks.assigned import IMPORTED
from ledgerd.cdr.trunks.trunk_fields import NUMBER_FIELD
from ledgerd.file_checks.calls.call_file import COLUMN, CallFile
from ledgerd.file_checks.calls.call_file_pricing import PricedFiles
from ledgerd.file_checks.calls.call_labels import AMBIGUOUS_DIRECTION, OUTBOUND
from ledgerd.file_checks.calls.call_selection import DIRECTION, inbound_guesses, unknown_direction_guesses
from ledgerd.file_checks.calls.call_table import NOT_A_CALL
from ledgerd.file_checks.calls.partial_records import CALL_ID_CHARACTERS_MIN, PartialRecords, insert_integers
from ledgerd.file_checks.calls.side_columns import SIDE_FIELDS, columns_by_side, find_side_columns, trunk_columns
from ledgerd.file_checks.calls.switch_records import ZONE_COLUMN
from ledgerd.file_checks.calls.transaction_rows import bye_row_guesses
from ledgerd.file_checks.calls.unknown_outcomes import unknown_outcome_sql
from ledgerd.file_checks.exports.detail_columns import DetailColumns, prefer_incoming_side
from ledgerd.file_checks.exports.failovers import failed_attempt_rows, failover_columns
from ledgerd.file_checks.exports.identical_rows import find_identical_rows
from ledgerd.file_checks.exports.identity_spelling import identity_speller
from ledgerd.file_checks.exports.paired_legs import SECOND_LEGS_SQL
from ledgerd.file_checks.exports.prefixed_numbers import prefix_column_guesses
from ledgerd.file_checks.exports.record_numbers import find_record_numbers
from ledgerd.file_checks.exports.rejections import REJECTION_FIELD, find_rejections
from ledgerd.file_checks.exports.ringing import explain_ringing, is_talk_time_assumed
from ledgerd.file_checks.exports.row_occurrences import number_similar_rows
from ledgerd.file_checks.exports.stated_columns import find_stated_columns
from ledgerd.file_checks.exports.time_precision import time_step_ms
from ledgerd.file_checks.exports.unused_labels import LabelColumn, find_unused_labels, label_guesses
from ledgerd.file_checks.verdict.choices import Choices
from ledgerd.file_checks.verdict.reconciliation import INBOUND, INTERNAL, OTHER_TRUNK, UNREADABLE

if TYPE_CHECKING:
    from duckdb import DuckDBPyConnection

BATCH_ROWS: Final = 2_000
USUAL_MINIMUM_S: Final = 60
"""An answered call without a duration is assumed to be billed for this long, to estimate what is at stake."""
USUAL_RINGING_S: Final = 10
"""A duration that may include ringing is assumed to be too long by this much."""
_TRUNK_NAME: Final = re.compile(r"trunk|gateway|carrier|^(?:dst)?channel$", re.IGNORECASE)
_ONE_SIDE: Final = re.compile(
    r"ingress|egress|incoming|outgoing|bound|^(?:in|out|src|dst|dest|orig|term|source|channel)", re.IGNORECASE
)
"""Matches the header of a trunk column that says which side it is for, such as ``egress_trunk``."""
_ADDED_FIELDS: Final = SIDE_FIELDS | {
    "trunk",
    READING_FIELD,
    "called_as_written",
    EXPORT_ID_FIELD,
    DETAILS_FIELD,
    REJECTION_FIELD,
}
"""These are the keys that a document may have besides the row's own cells."""
_encode: Final = msgspec.json.Encoder().encode


class ExportRow(msgspec.Struct, array_like=True):
    """A row of an export."""

    number: int
    """The row's position in the file, counted from 1 and without the header. An unreadable one has its number in a
    spreadsheet instead."""
    fault: str
    """Why it cannot be read as a call; empty if it can."""
    document: msgspec.Raw
    call: SourceCall | None = None
    """The parsed call, with ``raw`` left empty. It is None if the receiver has to parse ``document`` itself."""


class ExcludedRows(NamedTuple):
    """Readable rows that are not recorded."""

    is_filtered: bool
    """The filter excludes them. Otherwise they are internal calls, or calls to names or short codes."""
    rows: int
    seconds: int


class _Call(NamedTuple):
    """A row of the view ``export_call``. Times are Unix milliseconds."""

    setup_ms: int
    answer_ms: int | None
    end_ms: int
    called: str
    caller: str
    call_id: str
    """This is empty if the file has none, or one that is too short to be unique."""
    leg: str | None
    """This is ``INBOUND_LEG`` for a call that we received, and otherwise None."""


class _TrunkHeaders(NamedTuple):
    """The headers under which the rows of a file name their trunks."""

    recognised: list[str]
    """These headers have a word such as "trunk" or "gateway", so their cells need no further key."""
    fallback: str
    """This column is copied to the key ``trunk`` if a row has none of the recognised ones. It may be empty."""
    two_way: set[str]
    """These headers do not say whether a call came in or went out on the trunk."""


class ExportFile(PricedFiles):
    """The calls of an export in both directions and on all trunks, without prices. Close it after use."""

    def __init__(self, path: Path, choices: Choices, *, as_1_9: bool = False) -> None:
        """Read the file. Raises ConfigError. as_1_9: see ``CallFile``."""
        super().__init__({"ours": path}, None, choices, has_details=True, as_1_9=as_1_9)
        self._path = path
        self.file = self.sides["ours"].file
        self.side_columns = find_side_columns(self.file)
        self.details = DetailColumns(self.file)
        names = tuple(name for name in self.file.sheet.names if name != ZONE_COLUMN)
        with path.open("rb") as stream:
            self.export_id = make_export_id(names, file_digest(stream, "sha256").digest())
        self._create_view()

    @property
    def number(self) -> int:
        """The file's number, as the router reads it from each row."""
        # ``export_number`` searches a row's JSON text, so build a minimal row in which the ID follows another member.
        return export_number(_encode({"": "", EXPORT_ID_FIELD: self.export_id}).decode()) or 0

    def _choose_columns(self, opened: Mapping[str, CallFile]) -> dict[str, dict[str, str]]:
        """Return the SQL of the further columns that ``ours_text`` needs for the documents, by their names."""
        file = opened["ours"]
        prefer_incoming_side(file)
        caller = file.columns["caller"].sql if "caller" in file.columns else "''"
        # The column of time zones was added by a switch's profile, and is not one of the row's cells.
        cell_sql = ["NULL" if column.name == ZONE_COLUMN else column.written_sql for column in file.sample.columns]
        cells = f"[{', '.join(cell_sql)}]"
        # A second column may have the number as the customer sent it, with a prefix such as 7701 that identifies them.
        called = written = file.columns["called"].sql
        if "incoming_called" in file.own.columns:
            written = f"coalesce(nullif(trim({file.roles.named('incoming_called')[0].sql}), ''), {called})"
        texts = {"cells": cells, "called_text": called, "caller_text": caller}
        self._written_column = "called_text" if written == called else "written_text"
        texts[self._written_column] = written
        return {"ours": texts | failover_columns(file)}

    def _prepare_calls(self) -> None:
        """Keep every row: the router decides which are the same call, and joins partial records."""
        self.parts = PartialRecords(self.db, self.sides["ours"], has_equal_parts=True)

    def _price(self) -> None:
        """Leave pricing to the accounts."""

    def _create_view(self) -> None:
        """Create the view ``export_call``, with a call's ``row`` and the fields of ``_Call``."""
        # As in a check, the choice of a direction says which calls went to the supplier.
        received = {INBOUND: OUTBOUND, "all": ""}.get(self.choices.direction, INBOUND)
        self.db.execute(f"""CREATE TEMP VIEW export_call AS
            SELECT row, least(start_ms, answer_ms) AS setup_ms, answer_ms,
                coalesce(answer_ms + talk_ms, start_ms + greatest(coalesce(rang_ms, 0), 0)) AS end_ms,
                CASE WHEN is_national THEN trim(called_text) ELSE '+' || number END AS called,
                CASE WHEN caller_number >= {10**EXTENSION_DIGITS_MAX} THEN '+' || caller_number
                    ELSE coalesce(trim(caller_text), '') END AS caller,
                CASE WHEN length(call_id) >= {CALL_ID_CHARACTERS_MIN} THEN call_id ELSE '' END AS call_id,
                CASE WHEN direction = '{received}' THEN '{INBOUND_LEG}' END AS leg
            FROM ours JOIN ours_text ON ours_text.rowid = row""")

    def guesses(self) -> list[Guess]:
        """Return the choices between plausible readings. Which trunk is whose is decided when calls are routed."""
        # Trunks and partners are recognised by these names.
        named = [column.sql for column in trunk_columns(self.file)]
        if spellings := list(self.file.sheet.spelling_guesses(self.db, named)):
            # The answers to other questions may contain names.
            return spellings
        guesses = [*self.file.guesses(), *self.parts.guesses]
        if self.file.switch is not None:
            # The switch's profile declares all that the questions below would ask.
            return guesses
        durations_ms = self.file.sample_durations_ms()
        if transactions := list(bye_row_guesses(self.file.file, self.file.roles, durations_ms, self.choices.where)):
            # The other questions depend on which rows are calls.
            return transactions
        guesses += [*self._unnamed_duration_guesses(guesses), *self._ringing_guesses()]
        guesses += self._long_duration_guesses()
        declared = (self.file.roles.named(field)[0] for field in self.file.own.columns)
        guesses += prefix_column_guesses(
            self.file, {*self.file.columns.values(), *self.details.columns.values(), *declared}
        )
        return guesses + self._direction_guesses()

    def _direction_guesses(self) -> list[Guess]:
        """Return the most specific questions about calls that may be inbound, and would be billed as outbound."""
        unknown_values = list(unknown_direction_guesses(self.db, self.sides["ours"]))
        if self.choices.direction or unknown_values:
            return unknown_values
        column = self.file.columns.get("direction")
        if column is None:
            inbound = list(inbound_guesses(self.db, self.sides["ours"], self.choices.where))
            if inbound or self.is_transit:
                return inbound
            # Any column with few values may give the direction, whatever its name.
            return list(label_guesses(self.file.file, self.unused_labels))
        if any(map(AMBIGUOUS_DIRECTION.fullmatch, column.values)):
            # "Terminating" means inbound to a mobile network, but outbound to a wholesale carrier.
            other = Alternative("they went to a supplier", {"direction": INBOUND})
            reading = f"terminating calls in {self.file.file} are read as inbound"
            return [Guess(DIRECTION, reading, (other,), confirm={"direction": OUTBOUND})]
        return []

    @property
    def is_transit(self) -> bool:
        """Whether the file names both trunks of a call, which then decide its direction."""
        return len(columns_by_side(self.file)) > 1

    @cached_property
    def unused_labels(self) -> list[LabelColumn]:
        """The columns with few values that have no effect, unless a profile or an adapter describes the file."""
        file = self.file
        side = self.sides["ours"]
        if file.switch is not None or file.is_from_platform:
            return []
        used = {*file.columns.values(), *self.details.columns.values(), *find_stated_columns(file).values()}
        for declared_field in file.own.columns:
            used.update(file.roles.named(declared_field)[:1])
        used |= {*side.kinds, *trunk_columns(file)}
        # The columns that mark partial records are known only by the SQL that reads them.
        part_sql = f"{side.parts.number_sql} {side.parts.flag_sql}"
        used.update(column for column in file.sample.columns if re.search(rf"\b{column.written_sql}\b", part_sql))
        return find_unused_labels(self.db, file, {*used, file.talk_sources[0].column})

    @cached_property
    def ringing(self) -> str:
        """Why the durations seem to include ringing; empty if they do not, or if the user has accepted that."""
        return "" if self.choices.ringing else explain_ringing(self.sides["ours"])

    @cached_property
    def assumed_talk_time(self) -> str:
        """A note if nothing shows whether the durations include ringing; otherwise empty."""
        column = self.file.talk_sources[0].column
        if column is None or self.choices.ringing or self.ringing or not is_talk_time_assumed(self.db, self.file):
            return ""
        return f"durations in {column.name} are taken for talk time. Nothing shows whether they include ringing"

    @property
    def has_short_call_ids(self) -> bool:
        """Whether some calls have IDs that are replaced, because they are too short to be unique."""
        query = f"""SELECT count(*) FROM ours JOIN ours_text ON ours_text.rowid = row
            WHERE length(call_id) BETWEEN 1 AND {CALL_ID_CHARACTERS_MIN - 1}"""
        return bool(self.first_row(query)[0])

    def _unnamed_duration_guesses(self, guesses: Sequence[Guess]) -> Iterator[Guess]:
        """Ask if only its values suggest that a column has the durations. 2.8571 under ``Kosztorys`` may be a price."""
        file = self.file
        column = self.file.talk_sources[0].column
        if column is None or "talk" not in file.roles.by_content:
            return
        confirm = file.column_option("talk", column)
        # A stated unit is accepted without a comparison with the times.
        agrees_with_times = "end" in file.columns and not file.own.duration_unit
        is_asked = any(guess.confirm == confirm and guess.alternatives and not guess.evidence for guess in guesses)
        if not (agrees_with_times or is_asked):
            examples = ", ".join(cell[:20] for cell in column.filled[:3])
            reading = f"durations in {file.file} are taken from {column.name} ({examples}), judging by its values alone"
            advice = Text("if that is wrong, choose another column for the duration")
            yield Guess(COLUMN, reading, confirm=confirm, advice=advice)

    def _long_duration_guesses(self) -> Iterator[Guess]:
        """Ask if the durations outlast their calls, as a rounded-up ``billsec`` does, unless the user chose them."""
        file = self.file
        source = file.talk_sources[0]
        if source.column is None or not source.exceeds_times or "talk" in file.own.columns:
            return
        reading = (
            f"durations in {file.file} are taken from {source.column.name}, {source.description}, although many "
            "answered calls then last longer than from their start to their end, and are recorded with an earlier start"
        )
        advice = Text("if they are rounded up for billing, or wrong, choose another column or unit for the duration")
        yield Guess(COLUMN, reading, confirm=file.column_option("talk", source.column), advice=advice)

    def _ringing_guesses(self) -> Iterator[Guess]:
        """Ask if the file may have a better column of durations. Otherwise ringing is one of ``doubts``."""
        if self.ringing and self.sides["ours"].has_ringing and "talk" not in self.file.own.columns:
            reading = f"{self.ringing}, so the billed durations would include ringing"
            yield Guess("ringing", reading, confirm={"ringing": "billed"})

    def doubts(self) -> list[CallDoubt]:
        """Return the calls that are skipped although they may be billable, or may be billed too long."""
        # Each query selects the seconds at stake and the time of the calls in doubt.
        # - A call to a short number is skipped, but is certainly free only if the file itself calls it internal.
        # - A call with a duration is billed, although an outcome such as "KO" may mean that it failed.
        queries: dict[DoubtSubject, str] = {
            "short_numbers": f"""SELECT seconds, begun_ms FROM ours_excluded JOIN ours_text ON ours_text.rowid = row
                WHERE kind IN ('{INTERNAL}', '{INBOUND}') AND direction IS DISTINCT FROM '{INTERNAL}'""",
            "outcomes": f"""SELECT (talk_ms + 999) // 1000, least(start_ms, answer_ms)
                FROM ours JOIN ours_text ON ours_text.rowid = row WHERE {unknown_outcome_sql(self.db, self.file)}""",
        }
        if "direction" in self.file.columns and not trunk_columns(self.file):
            # Yate writes an incoming and an outgoing row for one call, and no trunk tells them apart.
            queries["both_legs"] = SECOND_LEGS_SQL
        if not self.file.is_from_platform:
            # FreeSWITCH's tables do not say how long it waited for a packet.
            queries["uncertain_durations"] = """SELECT (talk_ms + 999) // 1000, least(start_ms, answer_ms)
                FROM ours JOIN ours_text ON ours_text.rowid = row WHERE ours_text.is_media_timeout"""
        if self.ringing:
            queries["ringing"] = "SELECT (talk_ms + 999) // 1000, least(start_ms, answer_ms) FROM ours"
        elif self.assumed_talk_time:
            ringing_s = f"least((talk_ms + 999) // 1000, {USUAL_RINGING_S})"
            queries["talk_time"] = f"SELECT {ringing_s}, least(start_ms, answer_ms) FROM ours"
        doubts = [] if self.file.platform_doubt is None else [self.file.platform_doubt]
        # Sippy writes a connect time for failed calls too. Without a status, they look like answered calls of 0 s.
        if empty := self.sides["ours"].empty_answers:
            doubts.append(
                CallDoubt(
                    subject="zero_durations",
                    calls=empty.calls,
                    seconds=USUAL_MINIMUM_S * empty.calls,
                    from_ms=empty.first_ms,
                    until_ms=empty.last_ms + 1,
                )
            )
        for subject, query in queries.items():
            calls, seconds, first_ms, last_ms = self.first_row(f"""SELECT count(*), sum(seconds), min(time), max(time)
                FROM ({query}) AS call(seconds, time) WHERE seconds > 0""")
            if calls:
                doubts.append(
                    CallDoubt(subject=subject, calls=calls, seconds=seconds, from_ms=first_ms, until_ms=last_ms + 1)
                )
        return doubts

    def record_numbers(self) -> RecordNumbers | None:
        """Return how the rows are numbered, if they are."""
        return find_record_numbers(self.db, self.file)

    def count_skipped(self) -> int:
        """Return how many rows ``rows`` does not yield, including those that are no calls, such as totals."""
        query = f"SELECT count(*) FROM ours_excluded WHERE kind <> '{UNREADABLE}' OR why = '{NOT_A_CALL}'"
        return int(self.first_row(query)[0]) + (self.file.switch.ignored if self.file.switch else 0)

    def fingerprint(self) -> int:
        """Return a value that is equal for two readings if they give the same calls."""
        query = render_sql(t"SELECT sum(hash({_Call._fields:name}, {self.parts.durations})) FROM export_call")
        return int(self.first_row(query)[0])

    def talk_seconds(self) -> int:
        """Return the duration of all answered calls."""
        return int(self.first_row("SELECT coalesce(sum((talk_ms + 999) // 1000), 0) FROM ours")[0])

    def excluded_rows(self) -> list[ExcludedRows]:
        """Return the calls that ``rows`` does not yield."""
        query = f"""SELECT kind = '{OTHER_TRUNK}', count(*), coalesce(sum(seconds), 0) FROM ours_excluded
            WHERE kind <> '{UNREADABLE}' GROUP BY ALL ORDER BY ALL"""
        return list(map(ExcludedRows._make, self.db.execute(query).fetchall()))

    @property
    def guessed_prefixes(self) -> tuple[str, ...]:
        """The tech prefixes that are removed although the user did not name them."""
        return () if self.choices.strip_prefix else self.file.numbering.plan.prefixes

    def rows(self, source: str) -> Iterator[ExportRow]:
        """Yield the calls and the unreadable rows. ``source`` is used as the trunk of a row that names none."""
        names = self.file.sheet.names
        trunk_fields, trunk_column, two_way = self._trunk_headers()
        guessed_prefixes = self.guessed_prefixes
        # An imported row whose sides identify its partners needs no stand-in for a trunk.
        always_needs_trunk = source != IMPORTED or not self.side_columns or bool(trunk_column)
        step_ms = time_step_ms(self.db, self.file)
        notes = tuple(self.details.notes)
        rejections = find_rejections(self.db, self.file)
        spell = identity_speller(self.file.sheet)
        earlier = self._readings_of_1_9()
        cursor, identical_rows = self._select_rows()
        side_columns = [tuple(column) for column in self.side_columns.values()]

        # This loop runs for every row of an import, so its steps are written inline.
        while batch := cursor.fetchmany(BATCH_ROWS):
            for number, fault, cells, called_text, occurrence, is_attempt, is_repeat, part, *call_fields in batch:
                # Copy the cells, and add the keys by which the router finds the partners.
                document: dict[str, Any] = {name: cell.strip() for name, cell in zip(names, cells, strict=True) if cell}
                sides = {field: document[name] for name, field in side_columns if name in document}
                if not any(map(document.get, trunk_fields)) and (always_needs_trunk or not sides):
                    document["trunk"] = document.get(trunk_column, source)
                call = _Call(*call_fields)
                if call.leg:
                    # An inbound call must not match the trunk on which a supplier bills outbound ones.
                    document = {f"incoming_{name}" if name in two_way else name: document[name] for name in document}
                    sides = {field: value for field, value in sides.items() if field.endswith("_ip")}
                document |= sides

                # Add how the row was read.
                reading = document[READING_FIELD] = None if fault else _describe_call(call, occurrence, spell)
                called_as_written = document["called_as_written"] = (called_text or "").strip()
                if reading is None:
                    rejection = rejections[number - 1]
                    document |= {EXPORT_ID_FIELD: self.export_id, REJECTION_FIELD: rejection}
                    yield ExportRow(rejection.row or number, f"a row {fault}", msgspec.Raw(_encode(document)))
                    continue

                # Add the details, which are no part of the row's identity.
                details = RowDetails(time_step_ms=step_ms, notes=notes, **self.details.read(cells))
                if details.outgoing_callee == called_as_written:
                    details.outgoing_callee = ""
                if guessed_prefixes:
                    details.has_guessed_prefix = called_as_written.lstrip("+").startswith(guessed_prefixes)
                details.is_identical = number - 1 in identical_rows
                if earlier and (old := earlier.get(number)) and old != _encode(reading):
                    details.earlier_reading = old.decode()
                if part is None:
                    details.is_attempt = is_attempt
                    details.is_repeat = is_repeat
                else:
                    part_number, has_more, has_earlier = part
                    details.may_be_part = True
                    details.part_durations = self.parts.durations
                    details.part_number = part_number
                    details.has_more_parts = bool(has_more)
                    details.has_earlier_parts = bool(has_earlier)
                yield self._readable_row(number, document, reading, details)

    def _readings_of_1_9(self) -> dict[int, bytes]:
        """Return the encoded reading that release 1.9 had for each row's number; nothing if it read the file alike."""
        if not self.file.differs_from_1_9:
            return {}
        try:
            with ExportFile(self._path, self.choices, as_1_9=True) as export:
                spell = identity_speller(export.file.sheet)
                cursor, _ = export._select_rows()
                return {
                    number: _encode(_describe_call(_Call(*call), occurrence, spell))
                    for batch in iter(partial(cursor.fetchmany, BATCH_ROWS), [])
                    for number, fault, _, _, occurrence, _, _, _, *call in batch
                    if not fault
                }
        except ConfigError:
            # That release refused the file.
            return {}

    def _trunk_headers(self) -> _TrunkHeaders:
        names = self.file.sheet.names
        recognised = [name for name in names if _TRUNK_NAME.search(name) and not NUMBER_FIELD.search(name)]
        named_trunks = [] if self.file.switch else self.file.roles.named_columns("trunk")
        fallback = next((column.name for column in named_trunks), "")
        two_way = {name for name in ("trunk", fallback, *recognised) if not _ONE_SIDE.search(name)}
        return _TrunkHeaders(recognised, fallback, two_way)

    def _select_rows(self) -> tuple[DuckDBPyConnection, set[int]]:
        """Mark attempts, parts and repeats, and return a cursor over what ``rows`` yields, and the identical rows.

        The rows are in the file's order, except that a call's last part follows its other parts. Any other query on
        the database would discard the rows that have not been fetched.
        """
        attempts = [(row,) for row in failed_attempt_rows(self.db, self.details)]
        insert_integers(self.db, "export_attempt", ("row",), attempts)
        self._create_part_table()
        # This reads both tables, and creates ``export_occurrence``.
        number_similar_rows(self.db)
        fields = ", ".join(f"call.{field}" for field in _Call._fields)
        identical_rows = find_identical_rows(self.db)
        cursor = self.db.execute(f"""SELECT texts.rowid + 1, why, cells, texts.{self._written_column}, occurrence,
                is_attempt, is_repeat,
                CASE WHEN part.row IS NOT NULL THEN (part.number, has_more, has_earlier) END, {fields}
            FROM ours_text texts LEFT JOIN export_call call ON call.row = texts.rowid
                LEFT JOIN export_occurrence USING (row) LEFT JOIN export_part part ON part.row = texts.rowid
                LEFT JOIN ours_excluded excluded ON excluded.row = texts.rowid
            WHERE call.row IS NOT NULL OR (kind = '{UNREADABLE}' AND why <> '{NOT_A_CALL}')
            ORDER BY coalesce(sent_after, texts.rowid), sent_after IS NOT NULL AND NOT has_more::BOOLEAN, 1""")
        return cursor, identical_rows

    def _create_part_table(self) -> None:
        """Create the table ``export_part`` with the rows that may be partial records.

        A last part is sent after the others of its call, because it may otherwise be taken for the whole call.
        """
        rows = []
        for call in self.parts.calls:
            is_unnumbered = len(call.rows) > 1 and not any(part.number for part in call.parts)
            for row, part in zip(call.rows, call.parts, strict=True):
                sent_after = row if part.has_more else max(call.rows)
                rows.append((row, part.number, part.has_more, part.has_earlier, sent_after, is_unnumbered))
        names = ("row", "number", "has_more", "has_earlier", "sent_after", "is_unnumbered")
        insert_integers(self.db, "export_part", names, rows)
        # Add the rows whose other parts may be in another file.
        self.db.execute(f"""INSERT INTO export_part SELECT row, coalesce(place, 0), 0, 0, NULL, 0
            FROM ({self.parts.open_rows_sql}) ANTI JOIN export_part USING (row)""")

    def _readable_row(
        self, number: int, document: dict[str, Any], reading: RowReading, details: RowDetails
    ) -> ExportRow:
        """Finish a row's document. Unless it is invalid or too long, attach its call, which saves parsing it."""
        document[EXPORT_ID_FIELD] = self.export_id
        document[DETAILS_FIELD] = details
        raw = _encode(document)
        try:
            call = make_export_call(reading, details, document.get("src_ip", ""), "")
        except FieldError:
            call = None
        return ExportRow(number, "", msgspec.Raw(raw), call if len(raw) <= PRIVATE_TEXT_MAX else None)


def cells_of(document: str) -> list[str]:
    """Return the cells of a row's document, without those that depend on how the file was read."""
    return list(named_cells_of(document).values())


def named_cells_of(document: str) -> dict[str, str]:
    """Return ``cells_of`` by the names of their columns."""
    return {name: value for name, value in msgspec.json.decode(document).items() if name not in _ADDED_FIELDS}


def _describe_call(call: _Call, occurrence: int, spell: Callable[[str], str]) -> RowReading:
    """Return a call with an identity that is the same in every export that has it with these times."""
    setup_ms, answer_ms, end_ms, called, caller, call_id, leg = call
    identity = row_identity(
        setup_ms=setup_ms, end_ms=end_ms, called=called, caller=spell(caller), occurrence=occurrence
    )
    return RowReading(
        setup_ms=setup_ms,
        answer_ms=answer_ms,
        end_ms=end_ms,
        called=called,
        caller=caller,
        call_id=call_id or identity,
        leg=leg,
        identity=identity,
    )
