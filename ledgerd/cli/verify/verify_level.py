"""``ledger-verify rule`` with the name of an adopted rule or service level.

The conditions must be known before the first block is counted, so the chain is first searched for its decisions. Only
those that the audit then confirms are used for the verdict.

Source: docs/audit/audit.md, "Check a service level".
"""

from collections.abc import Iterable, Sequence
from contextlib import suppress
from typing import Any

import msgspec

from ledger.errors import ConfigError, EncodingError, InvalidProof
from ledger.genesis import Genesis, chain_id_of
from ledger.state_entries import WrittenRule
from ledger.util.time_units import DAY_MS
from ledgerd.audit.chain.source import ChainSource
from ledgerd.base.runtime.clock import format_time
from ledgerd.base.runtime.count_format import format_count
from ledgerd.base.schemas.levels import LevelResults, LevelWarning
from ledgerd.cli.common.level_output import print_level
from ledgerd.cli.common.output import print_line
from ledgerd.cli.verify.target_detection import NOT_OK, OK, UNREADABLE
from ledgerd.governance.levels.audit_counter import AuditCounter
from ledgerd.governance.levels.counting_loop import Conditions
from ledgerd.governance.levels.established import NOT_ESTABLISHED, Judge
from ledgerd.governance.levels.level_history import vote_in
from ledgerd.governance.levels.results import MonthLevels, describe_result, month_results, only_member
from ledgerd.governance.levels.tally import month_of
from ledgerd.governance.service_level import level_of, levels_in


def find_written_rules(source: ChainSource, genesis: Genesis, to_height: int | None) -> list[WrittenRule]:
    """Return the rules of every decision in order, unverified."""
    rules: list[WrittenRule] = []
    source.open(chain_id_of(genesis))
    for block in source.blocks():
        if to_height is not None and block.height > to_height:
            break
        # The audit says best what is wrong with a block.
        with suppress(EncodingError):
            vote = vote_in(block, genesis)
            rules += (vote and vote.decision.written) or ()
    return rules


def level_conditions(rules: Iterable[WrittenRule], name: str) -> set[Conditions]:
    """Return the conditions of every version of a level."""
    return {Conditions.of_level(level) for rule in rules for level in levels_in([rule]) if level.name == name}


def judge_level(counter: AuditCounter, name: str, member: str, month: str) -> tuple[int, str, dict[str, Any]]:
    """Print the results of a level in each month that it judges; return the status, the verdict and their JSON."""
    tallies = counter.blocks.tallies()
    recorded = {each for tally in tallies.values() for each in tally.months}
    judged: dict[str, LevelResults] = {}
    doubts: dict[str, list[LevelWarning]] = {}
    for each in [month] if month else sorted(recorded | {month_of(counter.time_ms // DAY_MS)}):
        in_force = counter.levels_of(each).levels
        judge = Judge(counter.genesis, [adopted.level for adopted in in_force])
        levels = MonthLevels([adopted for adopted in in_force if adopted.level.name == name])
        if not set(levels.counted) <= tallies.keys():
            raise InvalidProof("the chain's decisions changed while it was read", hint="Run the command again")
        results = month_results(counter.range_of(each), levels, tallies, filter(None, [member]))
        for level in (only_member(results, member) if member else results).levels:
            judged[each] = level
            doubts[each] = judge.doubts([level])
            print_level(level, each, judge)
            print_line("")
    status, line = _verdict(judged, name, f"block {counter.height:,}, dated {format_time(counter.time_ms)}")
    unproven = [f"{doubt.member_id} in {each}" for each, found in doubts.items() for doubt in found]
    if unproven and status == OK:
        status = UNREADABLE
        line = (
            f"No verdict: {name} is {NOT_ESTABLISHED} for {', '.join(unproven)}, because unmeasured calls are left out"
        )
    open_months = [each for each in judged if not counter.range_of(each).is_closed]
    if open_months:
        line += f"; later blocks can still add calls to {', '.join(open_months)}"
    details = {"level": name, "months": judged, "not_established": doubts, "open_months": open_months}
    return status, line, msgspec.to_builtins(details)


def _verdict(judged: dict[str, LevelResults], name: str, last_block: str) -> tuple[int, str]:
    results = [(month, level, result) for month, level in judged.items() for result in level.members]
    breaches = [
        f"{result.member_id} in {month} ({describe_result(level.max_ppm, result)})"
        for month, level, result in results
        if result.verdict == "breached"
    ]
    if breaches:
        return NOT_OK, f"NOT OK: {name} is breached by {', '.join(breaches)}, up to {last_block}"
    if not judged:
        return UNREADABLE, f"No verdict: {name} was not in force at the end of a selected month, up to {last_block}"
    left_out = f"; left out: {format_count(sum(result.unmeasured for *_, result in results), 'unmeasured record')}"
    if users := sum(result.user_covered for *_, result in results):
        left_out += f" and {format_count(users, 'record')} marked as users' own"
    covered = sum(result.covered for *_, result in results)
    if not covered:
        return UNREADABLE, f"No verdict: {name} covers none of the selected calls up to {last_block}{left_out}"
    if silent := [f"{result.member_id} in {month}" for month, _, result in results if not result.covered]:
        left_out += f"; no verdict for {', '.join(silent)}"
    return OK, f"OK: {name} is met by all members with covered calls ({covered:,}) up to {last_block}{left_out}"


def unknown_name(name: str, rules: Sequence[WrittenRule]) -> ConfigError:
    """Return the error for a name that the members have never adopted."""
    names = {level.name if (level := level_of(rule)) else rule.name for rule in rules}
    hint = "Give the name of an adopted rule or level, or a condition such as 'mos < 3.6'"
    return ConfigError("unknown rule or level", "RULE", ", ".join(sorted(names)), name, hint)
