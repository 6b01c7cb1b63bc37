"""``ledger-verify rule``: counts a rule over a verified chain, and checks a commitment.

Source: docs/audit/audit.md, "Check a commitment".
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from contextlib import closing
from dataclasses import dataclass
from datetime import UTC, datetime
from decimal import ROUND_HALF_UP, Decimal
from fractions import Fraction
from typing import TYPE_CHECKING, Annotated, Any, NamedTuple

import msgspec
import typer
from msgspec.structs import replace

from ledger.errors import ConfigError, FieldError, InvalidProof, LedgerError
from ledgerd.audit.unchecked import Unchecked, name_unchecked
from ledgerd.base.runtime.clock import format_time
from ledgerd.base.runtime.count_format import format_count
from ledgerd.cli.common.output import print_line, print_rows
from ledgerd.cli.verify.subcommands import ArchivePlace, GenesisFile, JsonFile, Since
from ledgerd.cli.verify.target_detection import NOT_OK, OK, UNREADABLE, is_url, load_genesis, open_source
from ledgerd.cli.verify.verdict import AgeLimit, MaxAge, print_verdict
from ledgerd.cli.verify.verify_audit import block_time_of, head_time_ms, run_audit

if TYPE_CHECKING:
    from ledger.genesis import Genesis
    from ledgerd.audit.chain.raw_blocks import RawBlock
    from ledgerd.audit.chain.report import AuditReport
    from ledgerd.audit.chain.source import ChainSource
    from ledgerd.base.schemas.governance import MonthlyShare
    from ledgerd.remote.rule_trial import ShareCounter


@dataclass
class _BlockCounter:
    """Counts the blocks up to a height while they are audited."""

    totals: ShareCounter
    to_height: int | None
    last_block: RawBlock | None = None
    read_error: LedgerError | None = None

    def add(self, block: RawBlock) -> None:
        # The block has not been checked yet, and the audit says best what is wrong with it.
        try:
            if self.to_height is None or block.height <= self.to_height:
                self.totals.add(block)
                self.last_block = block
        except LedgerError as error:
            self.read_error = self.read_error or error


class _CheckedChain(NamedTuple):
    """The result of checking the blocks that were counted.

    Attributes:
        report: for the JSON file.
        failure: the first difference; empty if there is none.
        note: which blocks were read, if not all.
        time_ms: the time of the chain's last final block.
        unchecked: what the check of the chain has left out.
    """

    report: dict[str, Any]
    failure: str = ""
    note: str = ""
    time_ms: int = 0
    unchecked: tuple[Unchecked, ...] = ()


def rule(
    path_or_url: Annotated[str, typer.Argument(metavar="CHAIN", help="Any target that the chain subcommand accepts.")],
    condition: Annotated[
        str, typer.Argument(metavar="RULE", help="Condition that selects the calls to count, e.g. 'mos < 3.6'.")
    ],
    max_share: Annotated[
        str,
        typer.Option(metavar="PERCENT", help="Fail if a member's share in any month is above this, e.g. 2%."),
    ] = "",
    member: Annotated[str, typer.Option(metavar="NAME", help="Count only this member's calls.")] = "",
    month: Annotated[str, typer.Option(metavar="YYYY-MM", help="Count only calls set up in this month (UTC).")] = "",
    month_only: Annotated[
        bool,
        typer.Option(
            "--month-only",
            help="Read only the blocks that can contain the calls of --month, from a node. Checks hashes and "
            "signatures, and relies on the quorum for the rest.",
        ),
    ] = False,
    to_height: Annotated[
        int | None, typer.Option(metavar="N", min=1, help="Count only up to this block. [default: the last]")
    ] = None,
    genesis: GenesisFile = None,
    since: Since = None,
    json_file: JsonFile = None,
    archive: ArchivePlace = "",
    max_age: MaxAge = "",
) -> None:
    """Count the answered calls that match a rule, by member and month.

    Without --month-only, every block of the chain is checked too. The members need not have adopted the rule.

    Example: ledger-verify rule http://127.0.0.1:8080 'not has(mos) or mos<3.6' --max-share 2% --genesis genesis.json
    """
    from ledgerd.audit.chain.month_blocks import is_month
    from ledgerd.remote.rule_trial import ShareCounter

    age_limit = AgeLimit(max_age)
    text = _translate(condition)
    limit = _parse_share(max_share) if max_share else None
    if month and not is_month(month):
        raise ConfigError("invalid month", where="--month", expected="YYYY-MM", actual=month)
    if month_only:
        _check_month_only(path_or_url, month, since)
    counter = _BlockCounter(ShareCounter(text), to_height)
    with closing(open_source(path_or_url, archive, may_skip_blocks=month_only)) as source:
        trusted = load_genesis(source, path_or_url, genesis)
        if month_only:
            chain = _read_month(path_or_url, trusted, month, counter)
        else:
            chain = _audit_chain(source, trusted, since or [], counter)
    if chain.failure:
        raise typer.Exit(print_verdict(NOT_OK, f"NOT OK: the chain, {chain.failure}", chain.report, json_file, since))
    if counter.read_error is not None:
        raise counter.read_error
    shares = [one for one in counter.totals.shares() if member in {"", one.member_id} and month in {"", one.month}]
    _print_shares(text, shares)
    if chain.note:
        print_line(chain.note)
    height = counter.last_block.height if counter.last_block else 0
    time_ms = block_time_of(counter.last_block, trusted) if counter.last_block else trusted.genesis_time_ms
    incomplete = _incomplete_months({month} if month else {one.month for one in shares}, time_ms)
    selection = (f" of {member}" if member else "") + (f" in {month}" if month else "")
    status, line = _verdict(shares, limit, selection, f"block {height:,}, dated {format_time(time_ms)}")
    line += _name_user_records(shares, limit)
    if incomplete:
        line += f"; incomplete, because that block is not after the month's end: {', '.join(incomplete)}"
    line += name_unchecked(chain.unchecked)
    document = {
        "ok": status == OK,
        "rule": text,
        "max_share_percent": None if limit is None else float(limit),
        "member": member or None,
        "month": month or None,
        "not_checked": chain.unchecked,
        "to_height": height,
        "to_time_ms": time_ms,
        "incomplete_months": incomplete,
        "shares": [_share_to_json(one, limit) for one in shares],
        "chain": chain.report,
    }
    result = age_limit.apply((status, line, document), chain.time_ms)
    raise typer.Exit(print_verdict(*result, json_file, since, judges_members=True))


def _audit_chain(source: ChainSource, genesis: Genesis, since: list[str], counter: _BlockCounter) -> _CheckedChain:
    from ledgerd.audit.chain.verify import KnownBlock
    from ledgerd.cli.verify.auditor_files import read_earlier_states

    known = [KnownBlock(one.height, one.block_id, one.history_root) for one in read_earlier_states(since, genesis)]
    report = run_audit(source, genesis, known, on_block=counter.add)
    if report.first_difference is not None:
        return _CheckedChain(report.to_json(), failure=report.first_difference.sentence())
    _check_complete(report, counter.to_height)
    unchecked = report.not_checked()
    if counter.to_height is not None and counter.to_height < report.height:
        unchecked.append(Unchecked(f"The calls in blocks {counter.to_height + 1:,} to {report.height:,}"))
    return _CheckedChain(report.to_json(), time_ms=head_time_ms(report, genesis), unchecked=tuple(unchecked))


def _check_month_only(target: str, month: str, since: list[str] | None) -> None:
    """Raise ConfigError if the other arguments do not allow ``--month-only``."""
    if not month:
        raise ConfigError("--month-only requires --month", where="--month")
    if since:
        raise ConfigError("--month-only and --since are mutually exclusive", where="--since")
    if not is_url(target):
        hint = "Omit --month-only to audit a file or a data directory"
        raise ConfigError("--month-only requires a node URL", where="CHAIN", actual=target, hint=hint)


def _read_month(url: str, genesis: Genesis, month: str, counter: _BlockCounter) -> _CheckedChain:
    from ledger.state.transition import block_time_ms
    from ledgerd.cli.verify.month_reader import MonthReader

    try:
        proven = MonthReader(url, genesis).read(month, counter.to_height, counter.add)
    except InvalidProof as error:
        return _CheckedChain({"ok": False, "error": error.sentence()}, failure=error.sentence())
    later = "No later block can contain" if proven.is_closed else "Later blocks may still add"
    note = (
        f"Checked the hashes and signatures of blocks {proven.first_height:,} to {proven.last.height:,}. "
        f"{later} calls of {month}.\nTaken from the quorum: {'; '.join(proven.assumptions())}."
    )
    unchecked = tuple(map(Unchecked, proven.assumptions()))
    time_ms = block_time_ms(genesis, proven.final.slot)
    return _CheckedChain(proven.to_json(), note=note, time_ms=time_ms, unchecked=unchecked)


def _translate(condition: str) -> str:
    from ledgerd.remote.rule_translation import translate_rule

    try:
        return translate_rule(condition)
    except FieldError as error:
        is_name = re.fullmatch(r"[\w.-]+", condition)
        hint = "Give the condition, not the name of a rule. The Governance page shows both" if is_name else error.hint
        raise ConfigError.from_error(error, where="RULE", hint=hint) from None


def _parse_share(text: str) -> Fraction:
    """Return a percentage. The sign is required, because 0.02 could also mean 2 %."""
    match = re.fullmatch(r"([0-9]{1,3}(?:\.[0-9]{1,9})?) ?%", text)
    if match is None or Fraction(match[1]) > 100:
        raise ConfigError("invalid share", where="--max-share", expected="0% to 100%, e.g. 2%", actual=text)
    return Fraction(match[1])


def _check_complete(report: AuditReport, to_height: int | None) -> None:
    """Raise ConfigError if the audit has not seen every block that is to be counted."""
    if report.joined_height:
        what = f"the node joined from a snapshot, and lacks the calls up to block {report.joined_height:,}"
        raise ConfigError(what, where="CHAIN", hint="Audit a node that has all blocks")
    if to_height is not None and to_height > report.height:
        raise ConfigError(
            "the chain does not have this block", where="--to-height", expected=f"<= {report.height}", actual=to_height
        )


def _incomplete_months(months: set[str], time_ms: int) -> list[str]:
    """Return the months that had not ended at a time."""
    current = datetime.fromtimestamp(time_ms // 1000, UTC).strftime("%Y-%m")
    return sorted(month for month in months if month >= current)


def _percent(share: MonthlyShare) -> float | None:
    return 100 * share.matched / share.answered if share.answered else None


def _percent_text(share: MonthlyShare) -> str | None:
    """Return a share rounded half up, as on the Governance page."""
    percent = _percent(share)
    return None if percent is None else f"{Decimal(percent).quantize(Decimal('0.01'), ROUND_HALF_UP)} %"


def _is_above(share: MonthlyShare, limit: Fraction | None) -> bool:
    return limit is not None and 100 * share.matched > limit * share.answered


def _with_user_records(share: MonthlyShare) -> MonthlyShare:
    """Return a share as it would be without the mark of users' records, which is only the member's claim."""
    return replace(share, answered=share.answered + share.user_answered, matched=share.matched + share.user_matched)


def _share_to_json(share: MonthlyShare, limit: Fraction | None) -> dict[str, Any]:
    whole = _with_user_records(share)
    return {
        **msgspec.to_builtins(share),
        "percent": _percent(share),
        "is_above": _is_above(share, limit),
        "percent_with_user_records": _percent(whole),
        "is_above_with_user_records": _is_above(whole, limit),
    }


def _name_user_records(shares: list[MonthlyShare], limit: Fraction | None) -> str:
    """Return the clause of the verdict on users' records; empty if there are none."""
    count = sum(one.user_records for one in shares)
    if not count:
        return ""
    clause = f"; left out: {format_count(count, 'record')} marked as users' own"
    hidden = [one for one in shares if _is_above(_with_user_records(one), limit) and not _is_above(one, limit)]
    if hidden:
        clause += f", with which the share is above the limit for {_name_shares(map(_with_user_records, hidden))}"
    return clause


def _name_shares(shares: Iterable[MonthlyShare]) -> str:
    return ", ".join(f"{one.member_id} in {one.month} ({_percent_text(one)})" for one in shares)


def _print_shares(text: str, shares: list[MonthlyShare]) -> None:
    from ledger.rules.written_rule_compiler import parse_rule
    from ledgerd.remote.rule_words import missing_part_sentences, rule_text

    root = parse_rule(text)
    print_line(f"A call is counted if {rule_text(root)}")
    print_line(f"  in the chain's grammar: {text}")
    for sentence in missing_part_sentences(root, "counted"):
        print_line(sentence)
    rows = [
        {
            "member": one.member_id,
            "month": one.month,
            "answered": one.answered,
            "matched": one.matched,
            "share": _percent_text(one),
        }
        for one in shares
    ]
    if any(one.user_records for one in shares):
        for row, one in zip(rows, shares, strict=True):
            row |= {"users' records": one.user_records, "share with them": _percent_text(_with_user_records(one))}
    print_rows(rows)
    for one in shares:
        for example in one.examples:
            print_line(f"example from {one.member_id} in {one.month}: {example}")
    if unanswered := sum(one.matched_unanswered for one in shares):
        print_line(f"Unanswered calls that match, which are not part of any share: {unanswered:,}")


def _verdict(shares: list[MonthlyShare], limit: Fraction | None, selection: str, last_block: str) -> tuple[int, str]:
    """Return the exit status and the last line.

    selection: the member and the month that were asked for. last_block: its height and time. Both are in words.
    """
    answered = sum(one.answered for one in shares)
    if not answered:
        return UNREADABLE, f"No verdict: no answered calls{selection} were selected up to {last_block}"
    counted = (
        f"{sum(one.matched for one in shares):,} of {answered:,} answered calls{selection} match up to {last_block}"
    )
    if limit is None:
        return OK, f"OK: {counted}"
    limit_text = f"{float(limit):g} %"
    if above := [one for one in shares if _is_above(one, limit)]:
        return NOT_OK, f"NOT OK: the share is above {limit_text} for {_name_shares(above)}, up to {last_block}"
    return OK, f"OK: {counted}, and no share is above {limit_text}"
