"""``ledgerctl rule check | try | propose | drop``: members write rules of their own.

Source: docs/operate/members.md, "Write a rule".
"""

from __future__ import annotations

import re
from difflib import get_close_matches
from typing import Annotated, Final

import typer

from ledger.codec import decode, encode
from ledger.errors import ConfigError, EncodingError
from ledger.rules.written_rule_compiler import FIELDS, RuleNode, parse_rule
from ledger.state_entries import RuleEffect, WrittenRule
from ledger.util.time_units import DAY_MS, HOUR_MS
from ledgerd.cli.common.command_groups import command_group
from ledgerd.cli.common.options import expand_option_classes
from ledgerd.cli.ctl.signing import GovernanceOptions, KeyFile
from ledgerd.cli.ctl.upgrade import approve_decision, print_trial
from ledgerd.remote.decision_text import VERDICT_WORDS, rule_text
from ledgerd.remote.decisions import RuleChangeRequest, make_decision
from ledgerd.remote.rule_trial import WrittenRuleCheck, try_rules

rule_app = command_group("Write, test and propose rules for calls.")

RuleText = Annotated[
    str, typer.Argument(metavar="RULE", help="Condition that selects the calls to refuse, e.g. 'sip_code == 200'.")
]
Flag = Annotated[bool, typer.Option("--flag", help="Flag these calls instead of refusing them.")]
RuleName = Annotated[
    str, typer.Argument(metavar="NAME", help="Rule name. Allowed characters: a-z, 0-9, dot, underscore and hyphen.")
]
ARGUMENTS: Final = {"name": "NAME", "text": "RULE"}
WORDS: Final = ("and", "or", "not")
WRONG_OPERATORS: Final = {"=": "==", "&&": "and", "||": "or", "!": "not", "/": "//", "'": '"'}
"""Operators of other languages, each with the operator that rules use instead."""


def _parse_rule(name: str, text: str, *, is_flag: bool) -> WrittenRule:
    """Return a rule, checked as every node does. Raises ConfigError with what to do about a mistake."""
    try:
        rule = decode(encode(WrittenRule(name, RuleEffect.FLAG if is_flag else RuleEffect.REFUSE, text)), WrittenRule)
        root = parse_rule(rule.text)
    except EncodingError as error:
        where = ARGUMENTS.get(error.where, error.where)
        hint = "" if where == "NAME" else _mistake_hint(text)
        raise ConfigError.from_error(error, where=where, hint=hint) from None
    if _lacks_answer_check(root):
        typer.echo(
            ('note: answer_ms is 0 for unanswered calls; add "answer_ms > 0 and" to match only answered calls'),
            err=True,
        )
    return rule


def _mistake_hint(text: str) -> str:
    """Return a hint on how to correct a rule with a mistake."""
    bare = re.sub('"[^"]*"', "", text)
    wrong_operator = re.search(r"&&|\|\||(?<![=!<>])=(?!=)|!(?!=)|(?<!/)/(?!/)|'", bare)
    if wrong_operator is not None:
        return f"Write {WRONG_OPERATORS[wrong_operator[0]]} instead of {wrong_operator[0]}"
    for word in re.findall(r"[A-Za-z_][\w.]*", bare):
        close = get_close_matches(word.lower(), (*WORDS, *FIELDS), 1)
        if close and close[0] != word:
            return f"Write {close[0]} instead of {word}"
    return 'For the syntax and fields, see docs/spec/rules.md, "Written rules"'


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
    found = _parse_rule("rule", rule, is_flag=is_flag)
    typer.echo(f"A call is {VERDICT_WORDS[found.verdict.name.lower()]} if {rule_text(parse_rule(found.text))}")


@rule_app.command("try")
@expand_option_classes
def try_out(
    rule: RuleText,
    is_flag: Flag = False,
    hours: Annotated[int, typer.Option(min=1, max=24 * 35, help="Hours of recent records to test.")] = 24,
    *,
    at: GovernanceOptions,
) -> None:
    """List recent records that a rule would have refused or flagged."""
    found = _parse_rule("rule", rule, is_flag=is_flag)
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

    Example: ledgerctl rule propose long-calls "end_ms - setup_ms > 14_400_000" --flag --governance-key govern.pem
    """
    signer = at.signer(key)
    wish = RuleChangeRequest(
        0, "keep", (), after_days * DAY_MS, 30 * DAY_MS, (_parse_rule(name, rule, is_flag=is_flag),)
    )
    approve_decision(signer, make_decision(signer.get("/v1/decisions"), wish), as_json=at.as_json)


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
    wish = RuleChangeRequest(0, "keep", (), after_days * DAY_MS, 30 * DAY_MS, (), (name,))
    approve_decision(signer, make_decision(signer.get("/v1/decisions"), wish), as_json=at.as_json)
