"""Creates the table ``page_call``, which has the calls behind each line with both sides' figures side by side.

    line            from ``line_call(line, side, row)``
    time            of the answer, by our clock, in the check's time zone
    caller, called, destination
    seconds, billed, rate, amount    by our record; the rate is in 10^-8 of the currency, amounts are in 10^-4
    their_seconds, their_price       by their record and the rate deck
    their_amount    what their file charges, or else ``their_price``
    is_mischarged   their charge or billed duration differs from the rate deck
    outcome         ``matched``, or how the records differ

A call that the two sides count under different lines has a row in each, so that the rows of a line add up to it.
"""

from datetime import tzinfo

from ledgerd.file_checks.calls.call_file_pricing import PricedFiles
from ledgerd.file_checks.calls.comparison import Comparison
from ledgerd.file_checks.calls.supplier_charges import UNITS_PER_CALL_UNIT
from ledgerd.file_checks.invoices.call_sums import local_timestamp_sql


def has_charges(files: PricedFiles) -> bool:
    """Return whether the supplier's calls have charges that can be compared with a rate deck."""
    return isinstance(files, Comparison) and files.amount_charged is not None and bool(files.price_list.lengths)


def create_call_table(files: PricedFiles, zone: tzinfo) -> None:
    """Create ``page_call`` from ``line_call``."""
    time = "coalesce(answer_ms, start_ms)"
    ours = _side_sql("ours", time, zone)
    if not isinstance(files, Comparison):
        files.db.execute(f"""CREATE TEMP TABLE page_call AS SELECT * EXCLUDE (row), NULL::BIGINT AS their_seconds,
            NULL::BIGINT AS their_price, NULL::BIGINT AS their_amount, FALSE AS is_mischarged, 'matched' AS outcome
            FROM ({ours})""")
        return
    shared = ("line", "time", "caller", "called", "destination")
    charge = f"charge::DECIMAL(30, 0) * {1 / UNITS_PER_CALL_UNIT:.8f}" if has_charges(files) else "b.amount"
    charged = "charged" if files.charges else "(SELECT NULL::BIGINT AS row, FALSE AS is_wrong)"
    files.db.execute(f"""CREATE TEMP TABLE page_call AS
        SELECT {", ".join(f"coalesce(a.{name}, b.{name}) AS {name}" for name in shared)},
            a.seconds, a.billed, coalesce(a.rate, b.rate) AS rate, a.amount, b.seconds AS their_seconds,
            b.amount AS their_price, {charge} AS their_amount, coalesce(is_wrong, FALSE) AS is_mischarged,
            coalesce(x.why, x.outcome, y.why, y.outcome, 'matched') AS outcome
        FROM (SELECT call.*, pair.theirs AS partner FROM ({ours}) call LEFT JOIN pair ON pair.ours = call.row) a
        FULL JOIN ({_side_sql("theirs", files.clocks.to_our_clock_sql(time), zone)}) b
            ON a.line = b.line AND a.partner = b.row
        LEFT JOIN difference x ON x.row_ours = a.row LEFT JOIN difference y ON y.row_theirs = b.row
        LEFT JOIN {charged} c ON c.row = b.row""")


def _side_sql(side: str, time_ms: str, zone: tzinfo) -> str:
    return f"""SELECT line, row, {local_timestamp_sql(time_ms, zone)} AS time,
            CASE WHEN caller_number > 0 THEN caller_number END AS caller, number AS called,
            nullif(destination, '') AS destination, seconds, billed, rate, price AS amount
        FROM (SELECT line, row FROM line_call WHERE side = '{side}') JOIN {side} USING (row)
        LEFT JOIN {side}_price USING (row)"""
