"""Recognises a file with a row for each SIP transaction instead of each call, such as a proxy's ``acc`` table."""

from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, Final

from ledger.errors import InputError
from ledgerd.base.tables.column_names import normalize_column_name
from ledgerd.base.tables.guesses import Guess

if TYPE_CHECKING:
    from ledgerd.file_checks.calls.column_contents import Column
    from ledgerd.file_checks.calls.column_roles import ColumnRoles
    from ledgerd.file_checks.calls.talk_sources import TalkSource

BYE_ROWS: Final = "BYE rows"
_METHODS: Final = frozenset(
    {"INVITE", "BYE", "ACK", "CANCEL", "PRACK", "UPDATE", "INFO", "REFER", "MESSAGE", "NOTIFY", "OPTIONS", "REGISTER"}
)


def refuse_transactions(file: str, roles: ColumnRoles, talk_sources: Sequence[TalkSource]) -> None:
    """Raise InputError if a file has INVITE and BYE rows, and nothing but their times shows how long calls were."""
    column = _find_method_column(roles)
    if column is None:
        return
    is_named = "talk" not in roles.by_content
    has_durations = is_named and any(source.mean_ms for source in talk_sources)
    if not has_durations and "end" not in roles.chosen:
        raise InputError(
            "the file has INVITE rows and BYE rows without durations, instead of one row for each call",
            where=f"{file}, column {column.name}",
            hint="Read the proxy's database directly, which joins these rows (docs/connect/databases.md), or export "
            "its CDRs",
        )


def bye_row_guesses(
    file: str, roles: ColumnRoles, durations_ms: Sequence[int | None], where: Sequence[str]
) -> Iterator[Guess]:
    """Yield a doubt if calls have both an INVITE row and a BYE row, and no filter selects one of them."""
    column = _find_method_column(roles)
    if column is None:
        return
    filtered = {normalize_column_name(condition.partition("=")[0]) for condition in where}
    # A file with one row for each call may name the last request of each.
    is_paired = any(_shares_ids(column, ids) for ids in roles.named_columns("call_id"))
    if not is_paired or normalize_column_name(column.name) in filtered:
        return
    durations = zip(column.cells, durations_ms, strict=True)
    is_in_invite = any(duration for method, duration in durations if method.upper() == "INVITE")
    method = "INVITE" if is_in_invite else "BYE"
    reading = f"the INVITE rows and BYE rows of {file} are separate calls, unless only its {method} rows are read"
    yield Guess(BYE_ROWS, reading, confirm={"where": (*where, f"{column.name}={method}")})


def _find_method_column(roles: ColumnRoles) -> Column | None:
    """Return the column of SIP methods, if it has both INVITE and BYE."""
    for column in (*roles.free(), *roles.chosen.values()):
        if column.mostly(lambda cell: cell.upper() in _METHODS):
            # The first rows of a busy proxy may all be INVITEs.
            methods = column.sample.distinct(f"upper(trim({column.sql}))")
            if "INVITE" in methods and "BYE" in methods:
                return column
    return None


def _shares_ids(methods: Column, ids: Column) -> bool:
    """Return whether most BYE rows have the ID of an INVITE row."""
    rows = [(method.upper(), call_id) for method, call_id in zip(methods.cells, ids.cells, strict=True) if call_id]
    invited = {call_id for method, call_id in rows if method == "INVITE"}
    matches = [call_id in invited for method, call_id in rows if method == "BYE"]
    return 2 * sum(matches) > len(matches)
