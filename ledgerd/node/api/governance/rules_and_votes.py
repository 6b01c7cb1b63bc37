"""The rules in force and the open votes in words, for the Governance page.

Source: docs/operate/members.md, "See members and votes".
"""

import msgspec
from aiohttp import web

from ledger.genesis import RulePin
from ledger.readable_json import to_readable
from ledger.rules.ruleset import MODULES
from ledger.state_entries import WrittenRule
from ledgerd.base.schemas import governance as schemas
from ledgerd.base.schemas.levels import ExplainedLevel
from ledgerd.governance.rule_words import rule_consequences, rule_in_words
from ledgerd.governance.service_level import explain_level, level_of, levels_in
from ledgerd.governance.votes import open_votes
from ledgerd.node.api.backend import Backend
from ledgerd.node.api.context import CONTEXT
from ledgerd.node.api.governance.endpoints import decisions_view, proposals_view
from ledgerd.node.api.governance.lapsed_votes import LAPSED_VOTES
from ledgerd.node.api.levels.counting_job import COUNTING_JOB
from ledgerd.node.api.levels.current_month import breaches_of, warnings_of
from ledgerd.node.api.views import block_position_view


async def get_governance(request: web.Request) -> schemas.Governance:
    """Return the rules and service levels in force, their breaches, and every open proposal and decision."""
    node = request.app[CONTEXT].node
    state = node.engine.head.chain.state
    levels = levels_in(state.written)
    return schemas.Governance(
        at=block_position_view(node, node.engine.head),
        member_id=node.member_id,
        protocol=to_readable(state.protocol),
        rule_set=state.rule_set.hex(),
        built_in=[_module_view(pin) for pin in state.rules.modules],
        written=[_rule_view(rule) for rule in state.written if level_of(rule) not in levels],
        levels=[ExplainedLevel(level.name, level.max_ppm, explain_level(level)) for level in levels],
        breaches=breaches_of(node, request.app[COUNTING_JOB]),
        level_warnings=warnings_of(node, request.app[COUNTING_JOB]),
        is_own_chain=request.app[CONTEXT].parts.has_own_accounts,
        votes=votes_of(node),
        lapsed=request.app[LAPSED_VOTES].recent(),
    )


def votes_of(node: Backend) -> list[schemas.OpenVote]:
    """Return the open votes that a node knows."""
    state = node.engine.head.chain.state
    if not state.proposals and not node.decisions.open_decisions():
        return []
    weights = {name: member.weight for name, member in state.members.items()}
    return open_votes(msgspec.to_builtins(proposals_view(node)), msgspec.to_builtins(decisions_view(node)), weights)


def _module_view(pin: RulePin) -> schemas.BuiltInModule:
    module = MODULES[pin.module, pin.version]
    parameters = {**module.defaults, **{parameter.name: parameter.value for parameter in pin.parameters}}
    return schemas.BuiltInModule(pin.module, pin.version, dict(module.rules), parameters)


def _rule_view(rule: WrittenRule) -> schemas.ExplainedRule:
    verdict = rule.verdict.name.lower()
    return schemas.ExplainedRule(
        name=rule.name,
        verdict=verdict,
        text=rule.text,
        words=rule_in_words(rule.text, verdict),
        consequences=rule_consequences(rule.text, verdict),
    )
