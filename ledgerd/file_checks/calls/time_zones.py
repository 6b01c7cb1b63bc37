"""Works out the time zone of call files that name none, and doubts it where prices or the period depend on it."""

from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING, Final

from ledger.texts import Setting, Text
from ledger.util.time_units import HOUR_MS
from ledgerd.base.tables.guesses import Alternative, Guess
from ledgerd.file_checks.calls.combined_columns.stated_zones import TIME_ZONE

if TYPE_CHECKING:
    from duckdb import DuckDBPyConnection

    from ledgerd.file_checks.calls.call_file import CallFile
    from ledgerd.file_checks.verdict.choices import Choices
    from ledgerd.pairs.clock_fit import ClockOffset

ZONE_STEP_MS: Final = HOUR_MS // 4
"""Time zones differ by multiples of this."""
ZONE_MS_MAX: Final = 14 * HOUR_MS
CLOCK_ERROR_MS_MAX: Final = 300_000
"""An offset this close to whole or half hours is a time zone."""
FAR_ZONES: Final = ("America/New_York", "Europe/Berlin", "Australia/Sydney")
"""Alternatives to UTC besides the callers' own time zone."""
_OPTIONS: Final = {"ours": "timezone", "theirs": "theirs_timezone"}


def zone_offset_ms(clocks: ClockOffset) -> int:
    """Return by how much their time zone is ahead of ours; 0 if the clocks differ by less, or by an odd amount."""
    offset = max((clocks.median_ms, *clocks.range_ms), key=lambda ms: abs(ms) > HOUR_MS / 3)
    zone = round(offset / ZONE_STEP_MS) * ZONE_STEP_MS
    return zone if clocks.pairs and abs(zone) >= HOUR_MS // 2 and abs(offset - zone) <= CLOCK_ERROR_MS_MAX else 0


def has_known_zone(file: CallFile, choices: Choices) -> bool:
    """Return whether the file or the user says in which time zone exactly this file is."""
    return file.is_zoned or bool(getattr(choices, _OPTIONS[file.name]))


def move_to_other_zone(db: DuckDBPyConnection, file: CallFile, clocks: ClockOffset) -> Guess:
    """Move the times of a file without a time zone by the hours that it differs from the other, matched file."""
    name = file.name
    other = "theirs" if file.name == "ours" else "ours"
    begun = "coalesce({0}.start_ms, {0}.answer_ms)"
    # A call that only this file has takes the offset of the nearest matched call, which follows summer time.
    db.execute(f"""
        CREATE OR REPLACE TEMP TABLE zone_shift AS
        WITH measured AS (
            SELECT row, {begun.format("a")} AS begun,
                (SELECT round(({begun.format("b")} - {begun.format("a")}) / {ZONE_STEP_MS})::BIGINT * {ZONE_STEP_MS}
                    FROM pair JOIN {other} b ON b.row = pair.{other} WHERE pair.{name} = a.row) AS shift
            FROM {name} a
        )
        SELECT row, coalesce(last_value(shift IGNORE NULLS) OVER (ORDER BY begun, row ROWS UNBOUNDED PRECEDING),
            (SELECT arg_min(shift, begun) FROM measured), 0) AS shift FROM measured;
        UPDATE {name} SET start_ms = start_ms + shift, answer_ms = answer_ms + shift
        FROM zone_shift WHERE zone_shift.row = {name}.row
    """)
    hours = zone_offset_ms(clocks) * (1 if name == "ours" else -1) / HOUR_MS
    reading = f"times in {file.file} are shifted by {hours:+g} h"
    return Guess(TIME_ZONE, reading, evidence="the other file contains the same calls in a known time zone")


def zone_guesses(
    files: Mapping[str, CallFile], choices: Choices, offset_ms: int, *, has_rate_change: bool
) -> Iterator[Guess]:
    """Yield the doubt about files that are read as UTC. offset_ms: how far their time zone is ahead of ours."""
    names = " and ".join(file.file for file in files.values())
    if any(has_known_zone(file, choices) for file in files.values()):
        if offset_ms:
            advice = Text(
                "one of the time zones is wrong; check ", Setting("timezone"), " and ", Setting("theirs_timezone")
            )
            yield Guess(TIME_ZONE, f"the same calls are {abs(offset_ms) / HOUR_MS:g} h apart in {names}", advice=advice)
        return
    reading = f"times in {names} are read as UTC"
    if offset_ms:
        reading += f", although the same calls are {abs(offset_ms) / HOUR_MS:g} h apart"
        hours = offset_ms / HOUR_MS
        ours = {"timezone": f"Etc/GMT{hours:+.0f}"} if hours in range(-14, 13) else {}
        alternatives = [
            Alternative(f"only {files['ours'].file} is in UTC", {"timezone": "UTC"}),
            Alternative(f"only {files['theirs'].file} is in UTC", ours | {"theirs_timezone": "UTC"}),
        ]
        yield Guess(TIME_ZONE, reading, tuple(alternatives))
        return
    zones = _zones_of(files["ours"].numbering.plan.country or files["ours"].callers_country)
    # A switch may run on the clock of a distant data centre, and a rate changes at one moment everywhere.
    zones = (*zones, *FAR_ZONES) if has_rate_change else zones
    alternatives = [Alternative(f"they are in {zone}", {"timezone": zone}) for zone in dict.fromkeys(zones)]
    yield Guess(TIME_ZONE, reading, tuple(alternatives), confirm={"timezone": "UTC"})


def _zones_of(country: str) -> tuple[str, ...]:
    """Return the time zone of a calling code's main region, or FAR_ZONES if it is unknown."""
    from phonenumbers import example_number, region_code_for_country_code
    from phonenumbers.timezone import UNKNOWN_TIMEZONE, time_zones_for_number

    number = example_number(region_code_for_country_code(int(country))) if country else None
    zones = time_zones_for_number(number) if number else ()
    return zones[:1] if zones and zones[0] != UNKNOWN_TIMEZONE else FAR_ZONES
