"""``ledger-verify report``: checks a member's signed monthly report, and recounts it if it is given the chain.

Source: docs/audit/audit.md, "Check a monthly report".
"""

from contextlib import closing
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import msgspec
import typer

from ledger.errors import ConfigError, EncodingError, InvalidProof
from ledgerd.audit.unchecked import Unchecked, name_unchecked
from ledgerd.cli.common.ca_file import CaFile, set_trusted_ca
from ledgerd.cli.common.carrier_defaults import tokens_for
from ledgerd.cli.common.options import TokenFile, read_token
from ledgerd.cli.common.output import escape_controls, print_line, read_file
from ledgerd.cli.verify.subcommands import ArchivePlace, GenesisFile, JsonFile
from ledgerd.cli.verify.target_detection import NOT_OK, OK, is_url, load_genesis, open_source
from ledgerd.cli.verify.verdict import print_verdict

if TYPE_CHECKING:
    from ledger.genesis import Genesis
    from ledgerd.base.schemas.levels import MonthResults
    from ledgerd.governance.levels.audit_counter import AuditCounter
    from ledgerd.governance.levels.report_file import CheckedReport


def report(
    file: Annotated[Path, typer.Argument(metavar="FILE", help="The JSON file that ledgerctl report wrote.")],
    chain: Annotated[
        str,
        typer.Argument(
            metavar="[CHAIN]", help="Recount the report from this chain: any target of the chain subcommand."
        ),
    ] = "",
    genesis: GenesisFile = None,
    json_file: JsonFile = None,
    archive: ArchivePlace = "",
    # The shared defaults would add these two, but also your own node as CHAIN, and so leave no way to check offline.
    token_file: TokenFile = "",
    ca_file: CaFile = "",
) -> None:
    """Check a member's monthly report offline or, given the chain, recount it.

    The exit status says whether the report is genuine, not whether its levels were met.

    Example: ledger-verify report alpha-2027-01.json --genesis genesis.json
    """
    from ledgerd.cli.common.level_output import print_results
    from ledgerd.client.default_tokens import use_default_tokens
    from ledgerd.governance.levels.established import Judge
    from ledgerd.governance.levels.report_file import FILE_BYTES_MAX, read_report_file, verify_report
    from ledgerd.governance.levels.report_tables import figures_of

    try:
        content = read_report_file(read_file(str(file), bytes_max=FILE_BYTES_MAX))
    except EncodingError as error:
        raise ConfigError(error.what, where=str(file), expected="the JSON file that ledgerctl report wrote") from None
    trusted = load_genesis(None, str(file), genesis)
    set_trusted_ca(ca_file)
    tokens = tokens_for([chain], None, read_token("", token_file)) if is_url(chain) else {}
    try:
        checked = verify_report(content, trusted)
        with use_default_tokens(tokens):
            unchecked, outcome = _recount(checked, trusted, chain, archive) if chain else _unchecked_offline(checked)
    except InvalidProof as error:
        line = escape_controls(f"NOT OK: {error.sentence()}")
        raise typer.Exit(print_verdict(NOT_OK, line, {"ok": False, "error": error.sentence()}, json_file)) from None
    results = checked.report.results
    for figure in figures_of(results.members[0]):
        print_line(f"{figure.title}: {figure.text}")
    print_line("")
    judge = Judge.of_month(trusted, results)
    print_results(results, judge)
    verdicts = _list_verdicts(results, trusted)
    line = f"OK: {checked.report.member_id} signed this report for {results.month}{verdicts}. {outcome}"
    document = {
        "ok": True,
        "is_recounted": bool(chain),
        "not_checked": unchecked,
        "not_established": msgspec.to_builtins(judge.doubts(results.levels)),
        **msgspec.to_builtins(checked.report),
    }
    raise typer.Exit(print_verdict(OK, line + name_unchecked(unchecked), document, json_file))


def _list_verdicts(results: MonthResults, genesis: Genesis) -> str:
    from ledgerd.governance.levels.established import Judge

    judge = Judge.of_month(genesis, results)
    return "".join(f"; {level.name}: {judge.verdict(level, level.members[0])}" for level in results.levels)


def _check_vote_heights(recounted: MonthResults, claimed: MonthResults) -> None:
    """Raise InvalidProof if a report names other votes than the last ones. A node may lack their blocks."""
    heights = [("vote_height", recounted.vote_height, claimed.vote_height)]
    for level, stated in zip(recounted.levels, claimed.levels, strict=True):
        heights.append((f"{level.name}.adopted_height", level.adopted_height, stated.adopted_height))
    for where, expected, actual in heights:
        if actual not in {None, expected}:
            raise InvalidProof("the report names a different vote from the chain", where, str(expected), str(actual))


def _unchecked_offline(checked: CheckedReport) -> tuple[list[Unchecked], str]:
    results = checked.report.results
    is_voted = results.vote_height is not None and results.levels
    levels = (
        f"Whether a vote after block {results.vote_height:,} changed the levels" if is_voted else "Which levels applied"
    )
    unchecked = [Unchecked("The counts"), Unchecked(levels), _later_revocation(checked)]
    return unchecked, "The counts are the member's own claim: add the chain to recount them"


def _later_revocation(checked: CheckedReport) -> Unchecked:
    return Unchecked(f"Whether the key was revoked after block {checked.final_height:,}")


def _recount(checked: CheckedReport, genesis: Genesis, chain: str, archive: str) -> tuple[list[Unchecked], str]:
    """Audit the chain and count the report's month. Raises InvalidProof if they differ."""
    from ledgerd.audit.chain.raw_blocks import RawBlock
    from ledgerd.cli.verify.counted_chain import audit_and_count
    from ledgerd.governance.levels.audit_counter import AuditCounter
    from ledgerd.governance.levels.counting_loop import TRAFFIC, Conditions
    from ledgerd.governance.levels.results import level_in

    claimed = checked.report.results
    counted = [TRAFFIC, *(Conditions.of_level(level_in(level)) for level in claimed.levels)]
    counter = AuditCounter(genesis, counted, None)
    at_block: list[tuple[MonthResults | None, bool]] = []

    def add(block: RawBlock) -> None:
        counter.add(block)
        if block.height == claimed.to_height and counter.last == checked.headers[block.height]:
            at_block.append((_results_so_far(counter, checked), counter.range_of(claimed.month).is_closed))

    with closing(open_source(chain, archive)) as source:
        audited = audit_and_count(source, genesis, [], counter, on_block=add)
    if audited.failure:
        raise InvalidProof(f"the chain, {audited.failure}")
    if counter.height < claimed.to_height or not claimed.to_height:
        what = f"the chain ends before block {max(1, claimed.to_height):,}, up to which the report counts"
        raise ConfigError(what, where="CHAIN", hint="Use a newer copy of the chain")
    if not at_block:
        raise InvalidProof("the chain has another block than the report", where=f"height {claimed.to_height}")
    recounted, is_closed = at_block[0]
    if recounted is None:
        raise InvalidProof("the report does not have the levels that were in force", where="levels")
    _check_vote_heights(recounted, claimed)
    if claimed.is_closed and not is_closed:
        raise InvalidProof("the month was not closed at the counted block", where="is_closed")
    if difference := _first_difference(_counts_of(recounted), _counts_of(claimed)):
        where, expected, actual = difference
        hint = "The report says that it is partial" if claimed.is_partial else ""
        raise InvalidProof("the report differs from the chain", where, str(expected), str(actual), hint)
    outcome = f"The chain gives the same counts up to block {claimed.to_height:,}"
    latest = _results_so_far(counter, checked)
    if latest is None:
        outcome += ", but a later vote has changed the month's levels"
    elif _counts_of(latest) != _counts_of(claimed):
        verdicts = _list_verdicts(latest, genesis)
        outcome += f". Later blocks add to the month, up to block {counter.height:,}{verdicts}"
    return [*audited.unchecked, _later_revocation(checked)], outcome


def _results_so_far(counter: AuditCounter, checked: CheckedReport) -> MonthResults | None:
    """Return the member's results up to the last counted block; None if other levels apply than the report's."""
    from ledgerd.governance.levels.results import level_in, month_results, only_member

    claimed = checked.report.results
    member_id = checked.report.member_id
    levels = counter.levels_of(claimed.month)
    if [adopted.level for adopted in levels.levels] != [level_in(level) for level in claimed.levels]:
        return None
    counted = counter.range_of(claimed.month)._replace(is_partial=claimed.is_partial)
    try:
        return only_member(month_results(counted, levels, counter.blocks.tallies(), [member_id]), member_id)
    except ValueError:
        # A record has an unknown MOS scale, for which the audit will reject its block.
        return None


def _counts_of(results: MonthResults) -> dict[str, Any]:
    levels = {level.name: level.members[0] for level in results.levels}
    counts: dict[str, Any] = msgspec.to_builtins({"figures": results.members[0], "levels": levels})
    return counts


def _first_difference(expected: Any, actual: Any, path: str = "") -> tuple[str, Any, Any] | None:
    if not isinstance(expected, dict):
        return None if expected == actual else (path, expected, actual)
    differences = (
        _first_difference(value, actual[key], f"{path}.{key}".lstrip(".")) for key, value in expected.items()
    )
    return next(filter(None, differences), None)
