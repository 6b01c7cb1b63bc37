"""``ledgerctl rule check | try | propose | drop``: members write rules of their own.

Source: docs/operate/members.md, "Write a rule".
"""

from __future__ import annotations

import sys
from typing import Annotated, Final

import typer

from ledger.codec import decode, encode
from ledger.errors import ConfigError, EncodingError
from ledger.rules.written_rule_compiler import HAS_SINCE, RuleNode, parse_rule, uses_has
from ledger.state_entries import RuleEffect, WrittenRule
from ledger.util.time_units import DAY_MS, HOUR_MS
from ledgerd.cli.common.command_groups import command_group
from ledgerd.cli.common.options import expand_option_classes
from ledgerd.cli.ctl.signing import GovernanceOptions, KeyFile
from ledgerd.cli.ctl.upgrade import approve_decision, print_trial
from ledgerd.remote.decision_text import EARLIER_RELEASES_STOP
from ledgerd.remote.decisions import RuleChangeRequest, make_decision
from ledgerd.remote.rule_translation import translate_rule
from ledgerd.remote.rule_trial import WrittenRuleCheck, try_rules
from ledgerd.remote.rule_words import VERDICT_WORDS, rule_consequences, rule_in_words

rule_app = command_group("Write, test and propose rules for calls.")

RuleText = Annotated[
    str, typer.Argument(metavar="RULE", help="Condition that selects the calls to refuse or flag, e.g. 'mos < 3.6'.")
]
Flag = Annotated[bool, typer.Option("--flag", help="Flag these calls instead of refusing them.")]
RuleName = Annotated[
    str, typer.Argument(metavar="NAME", help="Rule name. Allowed characters: a-z, 0-9, dot, underscore and hyphen.")
]
ARGUMENTS: Final = {"name": "NAME", "text": "RULE"}


def _parse_rule(name: str, text: str, *, is_flag: bool) -> WrittenRule:
    """Return a rule in the chain's grammar. Raises ConfigError with what to do about a mistake."""
    try:
        rule = WrittenRule(name, RuleEffect.FLAG if is_flag else RuleEffect.REFUSE, translate_rule(text))
        decode(encode(rule), WrittenRule)
    except EncodingError as error:
        raise ConfigError.from_error(error, where=ARGUMENTS.get(error.where, error.where)) from None
    if _lacks_answer_check(parse_rule(rule.text)):
        typer.echo(
            'note: answer_ms is 0 for unanswered calls; add "answered and" to match only answered calls', err=True
        )
    return rule


def _explain(rule: WrittenRule, typed: str, *, to_stderr: bool) -> None:
    """Print a rule in words, as it was typed and as it is signed, with its consequences."""
    verdict = rule.verdict.name.lower()
    lines = [rule_in_words(rule.text, verdict)]
    if typed != rule.text:
        lines += [f"  as written:   {typed}", f"  on the chain: {rule.text}"]
    lines += rule_consequences(rule.text, verdict)
    if rule.verdict is RuleEffect.REFUSE:
        lines.append("Use --flag to keep such calls, and only flag them.")
    if uses_has([rule]):
        lines.append(f"has() requires protocol version {HAS_SINCE}.")
    typer.echo("\n".join(lines), err=to_stderr)


def _lacks_answer_check(root: RuleNode) -> bool:
    """Return whether a rule uses ``answer_ms`` without checking that it is not 0, as it is for unanswered calls."""
    nodes = [root]
    for node in nodes:
        nodes += node.parts
    signs = {node.is_condition for node in nodes if any(part.value == "answer_ms" for part in node.parts)}
    return signs == {False}


@rule_app.command("check")
def check(rule: RuleText, is_flag: Flag = False) -> None:
    """Explain a rule in plain English. Does not require a node."""
    _explain(_parse_rule("rule", rule, is_flag=is_flag), rule, to_stderr=False)


@rule_app.command("try")
@expand_option_classes
def try_out(
    rule: RuleText,
    is_flag: Flag = False,
    hours: Annotated[int, typer.Option(min=1, max=24 * 35, help="Hours of recent records to test.")] = 24,
    *,
    at: GovernanceOptions,
) -> None:
    """Count by member, and list, the recent records that a rule would have refused or flagged."""
    found = _parse_rule("rule", rule, is_flag=is_flag)
    if not at.as_json:
        _explain(found, rule, to_stderr=True)
    trial = try_rules(at.client(), WrittenRuleCheck(found), hours * HOUR_MS)
    print_trial(trial, VERDICT_WORDS[found.verdict.name.lower()], as_json=at.as_json)


@rule_app.command("propose")
@expand_option_classes
def propose(
    name: RuleName,
    rule: RuleText,
    key: KeyFile,
    is_flag: Flag = False,
    after_days: Annotated[int, typer.Option(min=0, max=365, help="Days before the rule can take effect.")] = 7,
    *,
    at: GovernanceOptions,
) -> None:
    """Propose a rule. It replaces any existing rule with the same name.

    Example: ledgerctl rule propose long-calls "duration > 4h" --flag --governance-key govern.pem
    """
    written = _parse_rule(name, rule, is_flag=is_flag)
    _explain(written, rule, to_stderr=at.as_json)
    signer = at.signer(key)
    state = signer.get("/v1/decisions")
    decision = make_decision(state, RuleChangeRequest(0, "keep", (), after_days * DAY_MS, 30 * DAY_MS, (written,)))
    if state["protocol"]["version"] < HAS_SINCE <= decision.version:
        typer.echo(
            f"Warning: this decision also raises the protocol version to {decision.version}. Once it takes effect, "
            f"{EARLIER_RELEASES_STOP}. Have every member upgrade first",
            err=True,
        )
        if sys.stdin.isatty():
            typer.confirm("Continue?", abort=True, err=True)
    approve_decision(signer, decision, as_json=at.as_json)


@rule_app.command("drop")
@expand_option_classes
def drop(
    name: RuleName,
    key: KeyFile,
    after_days: Annotated[int, typer.Option(min=0, max=365, help="Days before the removal can take effect.")] = 7,
    *,
    at: GovernanceOptions,
) -> None:
    """Propose removing a rule."""
    signer = at.signer(key)
    wish = RuleChangeRequest(
        version=0,
        rules="keep",
        parameters=(),
        after_ms=after_days * DAY_MS,
        open_ms=30 * DAY_MS,
        written=(),
        dropped=(name,),
    )
    approve_decision(signer, make_decision(signer.get("/v1/decisions"), wish), as_json=at.as_json)
