"""Counts recent records for levels that are not in force, and shows why calls would be bad.

Source: docs/operate/service-levels.md, "Evidence and floors".
"""

from collections.abc import Sequence
from typing import NamedTuple

from ledger.models.tables import NETWORK_FACTORS
from ledger.util.time_units import HOUR_MS
from ledgerd.base.schemas.levels import LevelResult
from ledgerd.cli.common.level_output import print_grids, result_rows
from ledgerd.cli.common.output import print_line, print_rows
from ledgerd.governance.level_terms import DEFAULT_POWER_MW, format_thousandths
from ledgerd.governance.levels.counting_loop import Conditions
from ledgerd.governance.levels.results import level_result
from ledgerd.governance.levels.tally import BlockCounter, MonthTally
from ledgerd.governance.service_level import Level, reasons_of
from ledgerd.records.energy.energy_defaults import DEVICES
from ledgerd.remote.api_client import Client
from ledgerd.remote.exported_chain import height_since, open_export


class Trial(NamedTuple):
    """How the members would have done.

    Attributes:
        results: for each level. reasons: by member, how many covered calls of the first level each reason makes bad.
    """

    first_height: int
    from_ms: int
    results: dict[Level, list[LevelResult]]
    reasons: dict[str, dict[str, int]]


def run_trial(client: Client, levels: Sequence[Level], hours: int) -> Trial:
    """Count the records of the last hours. Raises LedgerError."""
    from_ms = client.get("/v1/head")["final"]["time_ms"] - hours * HOUR_MS
    first_height = height_since(client, from_ms)
    reasons = {title: levels[0]._replace(bad=text) for title, text in reasons_of(levels[0]).items()}
    counter = BlockCounter(map(Conditions.of_level, [*levels, *reasons.values()]))
    with open_export(client, first_height) as source:
        for block in source.blocks():
            counter.add(block)
    tallies = counter.tallies()

    def results_of(level: Level) -> list[LevelResult]:
        months = tallies[Conditions.of_level(level)].months.values()
        by_member = MonthTally({cell: row for month in months for cell, row in month.cells.items()}).by_member()
        return [level_result(level, member_id, cells, is_partial=False) for member_id, cells in by_member.items()]

    by_member: dict[str, dict[str, int]] = {}
    for title, level in reasons.items():
        for result in results_of(level):
            by_member.setdefault(result.member_id, {})[title] = result.bad
    return Trial(first_height, from_ms, {level: results_of(level) for level in levels}, by_member)


def print_trial(client: Client, trial: Trial) -> None:
    """Print each member's results, and the calls that would be bad whatever their figure is."""
    (level, results), *further = trial.results.items()
    print_line(f"\nRecords since block {trial.first_height:,}:")
    print_rows(result_rows(level.max_ppm, results), empty="none")
    for other, other_results in further if results else ():
        print_line("\nUnmeasured records, which count as bad for the second level:")
        print_rows(result_rows(other.max_ppm, other_results))
    if any(any(counts.values()) for counts in trial.reasons.values()):
        print_line("\nCalls that would be bad whatever their figure is; a call can have several reasons:")
        print_rows([{"member": member_id, **counts} for member_id, counts in trial.reasons.items()])
        print_line('For what a platform must report, see docs/operate/service-levels.md, "Evidence and floors".')
    print_grids(client, level, [result.member_id for result in results], {"from": str(trial.from_ms)})


def describe_settings_below(power_mw: int) -> str:
    """Return a sentence on the documented settings that assume less for device and network; empty if none does."""
    settings = {"site_country alone": DEFAULT_POWER_MW}
    for device_class, default in DEVICES.items():
        network_mw = NETWORK_FACTORS[default.network_method, default.boundary].base_mw
        settings[f'device_class = "{device_class.name.lower()}"'] = default.power_mw + network_mw
    below = [f"{name} ({format_thousandths(mw)} W)" for name, mw in settings.items() if mw < power_mw]
    if not below:
        return ""
    return f"These documented settings are below the floor, with their default network method: {', '.join(below)}."
