"""Describes the tables of a platform: columns, delimiter, and which rows are calls."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, Final, NamedTuple

from ledgerd.base.tables.column_names import normalize_name


class RequiredColumns(NamedTuple):
    """Columns that a table must have: at least one of them if ``is_any``, else all."""

    columns: tuple[str, ...]
    is_any: bool = True

    def missing_in(self, keys: frozenset[str]) -> tuple[str, ...]:
        """Return the required columns that a file does not have; none if it meets the requirement.

        keys: the file's column names, as ``normalize_name`` returns them.
        """
        missing = tuple(name for name in self.columns if normalize_name(name) not in keys)
        return () if self.is_any and len(missing) < len(self.columns) else missing


AddFormats = Callable[[dict[str, Any]], dict[str, Any]]
"""Takes a row, adds in which formats its table has dates and numbers, and returns the row."""


@dataclass(frozen=True, slots=True)
class TableFormat:
    """The format of a platform's or a mapping's tables."""

    has_names: bool = True
    """One of the first rows contains the column names."""
    needs: tuple[RequiredColumns, ...] = ()
    """The columns that a file must have."""
    columns: tuple[str, ...] = ()
    """The column names in order, which are used instead of those in the file."""
    spelled: Mapping[str, str] = field(default_factory=dict)
    """The spelling of column names in documents, by ``normalize_name``. Other names are spelled as in the file."""
    rows_left_out: int = 0
    """The number of rows to skip after the column names."""
    delimiter: str = ","
    has_quotes: bool = True
    encoding: str = "utf-8"
    is_ragged: bool = False
    """Rows may have fewer or more cells than there are column names."""
    times: tuple[str, ...] = ()
    """Columns with times of the call. A row in which all are empty, and all ``identities`` or all ``parties`` as well,
    is a total."""
    identities: tuple[str, ...] = ()
    parties: tuple[str, ...] = ()
    is_no_call: Callable[[object], bool] | None = None
    """Returns whether a row is skipped. The argument is the row by column names, or its cells if documents are raw
    rows."""
    detect_formats: Callable[[Sequence[Sequence[str]], Sequence[str]], AddFormats] | None = None
    """Detects formats from the first rows and the column names; returns a function that adds them to a row. Raises
    EncodingError for another platform's table."""
    mapping: str = ""
    """The name of the mapping, which is written before each row."""
    is_raw: bool = False
    """Documents are the unchanged rows of the file."""


def require_each(columns: Sequence[str]) -> tuple[RequiredColumns, ...]:
    """Return the requirement that a table has all of these columns, as one object for each column."""
    return tuple(RequiredColumns((name,)) for name in columns)


_CUCM_ID = ("globalCallID_callManagerId", "globalCallID_callId")

CUCM_CDR = TableFormat(
    needs=(
        *require_each(
            (*_CUCM_ID, "origLegCallIdentifier", "dateTimeOrigination", "dateTimeConnect", "dateTimeDisconnect")
        ),
        RequiredColumns(("callingPartyNumber", "callingPartyNumber_uri")),
        RequiredColumns(("finalCalledPartyNumber", "originalCalledPartyNumber", "finalCalledPartyNumber_uri")),
    ),
    times=("dateTimeOrigination", "dateTimeDisconnect"),
    identities=("globalCallID_callId",),
    parties=("origLegCallIdentifier",),
)
CUCM_CMR = TableFormat(
    # CUCM's export has both sides of a call in one row.
    needs=(
        *require_each(_CUCM_ID),
        RequiredColumns(("callIdentifier", "origLegCallIdentifier")),
        RequiredColumns(("varVQMetrics", "origVarVQMetrics")),
    ),
    times=("callIdentifier", "origLegCallIdentifier"),
    identities=("globalCallID_callId",),
)
ASTERISK = TableFormat(
    has_names=False,
    columns=(
        "accountcode", "src", "dst", "dcontext", "clid", "channel", "dstchannel", "lastapp", "lastdata", "start",
        "answer", "end", "duration", "billsec", "disposition", "amaflags", "uniqueid", "userfield", "peeraccount",
        "linkedid", "sequence",
    ),
    is_ragged=True,
    is_raw=True,
)  # fmt: skip
"""The format of ``Master.csv``. Its rows may lack some of these columns; the adapter determines which, by the number of
cells."""
FILLED_AT_THE_END: Final = 19
"""A row with at least this many columns ends with ``sequence``, which is never empty, so empty cells at its end are not
columns."""


def asterisk_table(columns: Sequence[str] = ()) -> TableFormat:
    """Return the table format of an Asterisk that is configured to write these columns."""
    return replace(ASTERISK, columns=tuple(columns), is_ragged=False) if columns else ASTERISK
