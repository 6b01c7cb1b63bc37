"""``ledgerctl rule check | try | propose | drop``: members write rules of their own.

Source: docs/operate/members.md, "Write a rule".
"""

from dataclasses import dataclass
from typing import Annotated, Final

import typer

from ledger.codec import decode, encode
from ledger.errors import ConfigError, EncodingError
from ledger.rules.written_rule_compiler import HAS_SINCE, RuleNode, parse_rule, uses_has
from ledger.state_entries import RuleEffect, WrittenRule
from ledger.util.time_units import DAY_MS, HOUR_MS
from ledgerd.cli.common.command_groups import command_group
from ledgerd.cli.common.options import expand_option_classes
from ledgerd.cli.ctl.rules.decision_votes import OPEN_MS, AfterDays, ProposalOptions, propose_decision
from ledgerd.cli.ctl.rules.upgrade import print_trial
from ledgerd.cli.ctl.signing import GovernanceOptions, KeyFile
from ledgerd.governance.decisions import RuleChangeRequest
from ledgerd.governance.rule_translation import translate_rule
from ledgerd.governance.rule_trial import WrittenRuleCheck, try_rules
from ledgerd.governance.rule_words import VERDICT_WORDS, rule_consequences, rule_in_words
from ledgerd.governance.service_level import is_reserved_name

rule_app = command_group("Write, test and propose rules for calls.")

RuleText = Annotated[
    str, typer.Argument(metavar="RULE", help="Condition that selects the calls to flag or refuse, e.g. 'mos < 3.6'.")
]
RuleName = Annotated[
    str, typer.Argument(metavar="NAME", help="Rule name. Allowed characters: a-z, 0-9, dot, underscore and hyphen.")
]
ARGUMENTS: Final = {"name": "NAME", "text": "RULE"}


@dataclass(frozen=True, slots=True)
class EffectOptions:
    """The options that say what happens to matching calls."""

    is_flag: Annotated[bool, typer.Option("--flag", help="Record these calls, and flag them. This is the default.")] = (
        False
    )
    is_refusal: Annotated[
        bool, typer.Option("--refuse", help="Refuse these calls, so that they are neither recorded nor billed.")
    ] = False


def _parse_rule(name: str, text: str, effect: EffectOptions) -> WrittenRule:
    """Return a rule in the chain's grammar. Raises ConfigError with what to do about a mistake."""
    if effect.is_flag and effect.is_refusal:
        raise typer.BadParameter("--flag and --refuse are mutually exclusive")
    try:
        rule = WrittenRule(name, RuleEffect.REFUSE if effect.is_refusal else RuleEffect.FLAG, translate_rule(text))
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
        lines.append("Omit --refuse to keep such calls, and only flag them.")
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
@expand_option_classes
def check(rule: RuleText, effect: EffectOptions) -> None:
    """Explain a rule in plain English. Does not require a node."""
    _explain(_parse_rule("rule", rule, effect), rule, to_stderr=False)


@rule_app.command("try")
@expand_option_classes
def try_out(
    rule: RuleText,
    effect: EffectOptions,
    hours: Annotated[int, typer.Option(min=1, max=24 * 35, help="Hours of recent records to test.")] = 24,
    *,
    at: GovernanceOptions,
) -> None:
    """Count by member, and list, the recent records that a rule would have flagged or refused."""
    found = _parse_rule("rule", rule, effect)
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
    effect: EffectOptions,
    after_days: AfterDays = 7,
    *,
    at: ProposalOptions,
) -> None:
    """Propose a rule that flags calls, or refuses them. It replaces any existing rule with the same name.

    Example: ledgerctl rule propose long-calls "duration > 4h" --governance-key govern.pem
    """
    if is_reserved_name(name):
        hint = "Choose another name, or use ledgerctl level propose"
        raise ConfigError("names that end in .max-N are reserved for service levels", "NAME", actual=name, hint=hint)
    written = _parse_rule(name, rule, effect)
    _explain(written, rule, to_stderr=at.as_json)
    propose_decision(at.signer(key), RuleChangeRequest(0, "keep", (), after_days * DAY_MS, OPEN_MS, (written,)), at)


@rule_app.command("drop")
@expand_option_classes
def drop(name: RuleName, key: KeyFile, after_days: AfterDays = 7, *, at: ProposalOptions) -> None:
    """Propose removing a rule."""
    request = RuleChangeRequest(0, "keep", (), after_days * DAY_MS, OPEN_MS, dropped=(name,))
    propose_decision(at.signer(key), request, at)
