"""``ledger-verify rule``: counts a rule over a verified chain, and checks a commitment.

Source: docs/audit/audit.md, "Check a commitment".
"""

import re
from collections.abc import Iterable, Sequence
from contextlib import closing
from datetime import UTC, datetime
from decimal import ROUND_HALF_UP, Decimal
from fractions import Fraction
from typing import TYPE_CHECKING, Annotated, Any, NamedTuple

import msgspec
import typer
from msgspec.structs import replace

from ledger.errors import ConfigError, FieldError, InvalidProof
from ledgerd.audit.unchecked import name_unchecked
from ledgerd.base.runtime.clock import format_time
from ledgerd.base.runtime.count_format import format_count
from ledgerd.cli.common.output import print_line, print_rows
from ledgerd.cli.verify.subcommands import ArchivePlace, GenesisFile, JsonFile, Since
from ledgerd.cli.verify.target_detection import NOT_OK, OK, UNREADABLE, is_url, load_genesis, open_source
from ledgerd.cli.verify.verdict import AgeLimit, MaxAge, print_verdict, usable_references

if TYPE_CHECKING:
    from ledger.genesis import Genesis
    from ledger.state_entries import WrittenRule
    from ledgerd.base.schemas.governance import MonthlyShare
    from ledgerd.governance.decision_changes import ChainRules
    from ledgerd.governance.levels.audit_counter import AuditCounter


class _Subject(NamedTuple):
    """What to count.

    Attributes:
        text: the condition of a rule, in the chain's grammar; empty for a level.
        name: that of an adopted rule or level; empty for a typed condition.
        rules: all written rules that the chain seems to have had.
        stated: the node's present rules, with ``--month-only``.
    """

    text: str
    name: str = ""
    rules: Sequence[WrittenRule] = ()
    stated: ChainRules | None = None


def rule(
    path_or_url: Annotated[str, typer.Argument(metavar="CHAIN", help="Any target that the chain subcommand accepts.")],
    condition: Annotated[
        str,
        typer.Argument(
            metavar="RULE", help="The name of an adopted level or rule, or a condition such as 'mos < 3.6'."
        ),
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
    """Judge a service level, or count the answered calls that match a rule, by member and month.

    Without --month-only, every block of the chain is checked too. The members need not have adopted a condition.

    Example: ledger-verify rule http://127.0.0.1:8080 'not has(mos) or mos<3.6' --max-share 2% --genesis genesis.json
    """
    from ledgerd.audit.chain.month_blocks import is_month
    from ledgerd.cli.verify.counted_chain import audit_and_count, count_month_only
    from ledgerd.cli.verify.verify_level import judge_level, level_conditions
    from ledgerd.governance.levels.audit_counter import AuditCounter
    from ledgerd.governance.levels.counting_loop import TRAFFIC, Conditions

    age_limit = AgeLimit(max_age)
    is_name = re.fullmatch(r"[a-z0-9][a-z0-9._-]*", condition) is not None
    subject = _Subject("" if is_name else _translate(condition))
    limit = _parse_share(max_share) if max_share else None
    if month and not is_month(month):
        raise ConfigError("invalid month", where="--month", expected="YYYY-MM", actual=month)
    if month_only:
        _check_month_only(path_or_url, month, since)
    with closing(open_source(path_or_url, archive, may_skip_blocks=month_only)) as source:
        trusted = load_genesis(source, path_or_url, genesis)
        if is_name:
            subject = _look_up(condition, path_or_url, archive, trusted, to_height=to_height, month_only=month_only)
        if not subject.text and limit is not None:
            raise ConfigError("a level has its own limit", where="--max-share", hint="Omit this option")
        counted = (
            {Conditions.of_rule(subject.text)}
            if subject.text
            else {TRAFFIC, *level_conditions(subject.rules, condition)}
        )
        counter = AuditCounter(trusted, counted, to_height, subject.stated)
        if month_only:
            chain = count_month_only(path_or_url, trusted, month, counter)
        else:
            chain = audit_and_count(source, trusted, usable_references(since, json_file), counter)
    if chain.failure:
        raise typer.Exit(print_verdict(NOT_OK, f"NOT OK: the chain, {chain.failure}", chain.report, json_file, since))
    if subject.text:
        status, line, details = _judge_rule(counter, subject, limit, member, month)
    else:
        status, line, details = judge_level(counter, condition, member, month)
    if chain.note:
        print_line(chain.note)
    document = {
        "ok": status == OK,
        **details,
        "member": member or None,
        "month": month or None,
        "not_checked": chain.unchecked,
        "to_height": counter.height,
        "to_time_ms": counter.time_ms,
        "chain": chain.report,
    }
    result = age_limit.apply((status, line + name_unchecked(chain.unchecked), document), chain.time_ms)
    raise typer.Exit(print_verdict(*result, json_file, since, judges_members=True))


def _look_up(
    name: str, target: str, archive: str, genesis: Genesis, *, to_height: int | None, month_only: bool
) -> _Subject:
    """Return the level with a name, else the latest rule, else the condition that is this word. Raises ConfigError."""
    from ledgerd.cli.verify.verify_level import find_written_rules, level_conditions, unknown_name
    from ledgerd.governance.decision_changes import ChainRules
    from ledgerd.governance.rule_translation import CONDITIONS
    from ledgerd.remote.api_client import Client

    stated = None
    if month_only:
        stated = ChainRules.in_force(Client(target).get("/v1/decisions"))
        rules = stated.written
    else:
        with closing(open_source(target, archive)) as source:
            rules = find_written_rules(source, genesis, to_height)
    if level_conditions(rules, name):
        return _Subject("", name, rules, stated)
    if texts := [rule.text for rule in rules if rule.name == name]:
        # The rule is not verified yet, so it is checked like one that was typed.
        return _Subject(_translate(texts[-1]), name, rules, stated)
    if name in CONDITIONS:
        return _Subject(CONDITIONS[name])
    raise unknown_name(name, rules)


def _judge_rule(
    counter: AuditCounter, subject: _Subject, limit: Fraction | None, member: str, month: str
) -> tuple[int, str, dict[str, Any]]:
    """Print a rule's shares; return the status, the verdict and their JSON."""
    if subject.name:
        voted = [rule for vote in counter.votes for rule in vote.decision.written or ()]
        adopted = counter.written_at_end(month) if subject.stated else voted
        if [rule.text for rule in adopted if rule.name == subject.name][-1:] != [subject.text]:
            raise InvalidProof("the chain's decisions changed while it was read", hint="Run the command again")
    (tally,) = counter.blocks.tallies().values()
    shares = [share for share in tally.shares(month) if member in {"", share.member_id}]
    _print_shares(subject.text, shares)
    incomplete = _incomplete_months({month} if month else {one.month for one in shares}, counter.time_ms)
    selection = (f" of {member}" if member else "") + (f" in {month}" if month else "")
    status, line = _verdict(shares, limit, selection, f"block {counter.height:,}, dated {format_time(counter.time_ms)}")
    line += _name_user_records(shares, limit)
    if incomplete:
        line += f"; incomplete, because that block is not after the month's end: {', '.join(incomplete)}"
    details = {
        "rule": subject.text,
        "max_share_percent": None if limit is None else float(limit),
        "incomplete_months": incomplete,
        "shares": [_share_to_json(one, limit) for one in shares],
    }
    return status, line, details


def _check_month_only(target: str, month: str, since: list[str] | None) -> None:
    """Raise ConfigError if the other arguments do not allow ``--month-only``."""
    if not month:
        raise ConfigError("--month-only requires --month", where="--month")
    if since:
        raise ConfigError("--month-only and --since are mutually exclusive", where="--since")
    if not is_url(target):
        hint = "Omit --month-only to audit a file or a data directory"
        raise ConfigError("--month-only requires a node URL", where="CHAIN", actual=target, hint=hint)


def _translate(condition: str) -> str:
    from ledgerd.governance.rule_translation import translate_rule

    try:
        return translate_rule(condition)
    except FieldError as error:
        raise ConfigError.from_error(error, where="RULE") from None


def _parse_share(text: str) -> Fraction:
    """Return a percentage. The sign is required, because 0.02 could also mean 2 %."""
    match = re.fullmatch(r"([0-9]{1,3}(?:\.[0-9]{1,9})?) ?%", text)
    if match is None or Fraction(match[1]) > 100:
        raise ConfigError("invalid share", where="--max-share", expected="0% to 100%, e.g. 2%", actual=text)
    return Fraction(match[1])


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
    from ledgerd.governance.rule_words import missing_part_sentences, rule_text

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
