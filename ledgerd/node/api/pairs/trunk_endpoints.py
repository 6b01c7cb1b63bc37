"""Lists and changes the trunks of a standalone node.

Source: docs/operate/pairs.md, "Add a trunk".
"""

from collections import Counter
from collections.abc import Iterable, Mapping
from functools import partial
from typing import Annotated, Final

from aiohttp import web
from msgspec import Meta, Struct

from ledger.errors import ConfigError, FieldError
from ledger.state.allowance import allowance_uses
from ledger.state.state import State
from ledger.texts import Setting
from ledger.util.time_units import DAY_MS, HOUR_MS
from ledgerd.base.http.errors import NotConfigured, NotFound
from ledgerd.base.http.request_bodies import read_json
from ledgerd.base.http.routes import Content, Route, file_response
from ledgerd.base.runtime.spelling import suggest_name
from ledgerd.base.schemas.pairs import PairAdvice, TrunkSuggestion
from ledgerd.base.schemas.types import Count, MemberName
from ledgerd.cdr.trunks.assigned import Trunk, trunks_of_cdr
from ledgerd.cdr.trunks.call_sides import CallSides
from ledgerd.cdr.trunks.declarations import TrunkRule, rules_of_declaration
from ledgerd.cdr.trunks.specificity import check_no_tie
from ledgerd.cdr.trunks.trunk_lists import TRUNKS_MAX, CallAddresses, SeenTrunk, list_seen_trunks
from ledgerd.node.api.context import CONTEXT
from ledgerd.node.api.pairs.key_exchange import KEY_EXCHANGE, KeyExchange
from ledgerd.node.api.pairs.suggestions import suggest_trunks
from ledgerd.pairs.advice import Relation, advise_on_setup
from ledgerd.records.partners.pair_linker import PairTrunk, match_pair_trunks
from ledgerd.records.vault.pair_settings import PairSettings, seal_pair_settings
from ledgerd.records.vault.recent_calls import RecentCall, read_recent_calls

BODY_BYTES_MAX: Final = 1 << 20
SEALED_STEP_BYTES: Final = 16_384
"""Other members' agents may have a token for this node, and must not learn how many trunks it has."""
LINK_GROWTH_PERCENT: Final = 25
"""A link adds 42 bytes, which is at most this much of a record with its MOS or its energy."""


class PairTrunks(Struct):
    """A node's trunks."""

    member_id: MemberName
    """Your own."""
    trunks: dict[str, PairTrunk]
    """By name."""
    advice: dict[str, list[PairAdvice]]
    """By partner, the steps that are missing before calls are compared."""
    seen: list[SeenTrunk]
    """The addresses and fields in recent calls, busiest first."""
    suggestions: list[TrunkSuggestion]


class TrunkChange(Struct, forbid_unknown_fields=True):
    """Removes trunks, and then adds others: all or none."""

    remove: Annotated[list[str], Meta(max_length=TRUNKS_MAX)] = []
    add: Annotated[dict[str, PairTrunk], Meta(max_length=TRUNKS_MAX)] = {}
    is_preview: bool = False
    """Only check the change, and count the recent calls that the added trunks match."""


class TrunkChangeResult(Struct):
    """The trunks after a change."""

    member_id: str
    """Your own."""
    trunks: dict[str, PairTrunk]
    advice: list[PairAdvice]
    """The steps that are missing before the calls on the added trunks are compared."""
    examined: Count
    """The number of recent calls."""
    matched: Count
    """Those of them that the added trunks match."""


class SampleCalls(Struct, forbid_unknown_fields=True):
    """Calls that have not been recorded yet."""

    calls: Annotated[list[CallAddresses], Meta(max_length=TRUNKS_MAX)]


class TrunkSuggestions(Struct):
    """Trunks that some calls suggest."""

    suggestions: list[TrunkSuggestion]


def require_exchange(request: web.Request, role: str = "private") -> KeyExchange:
    """Return the keeper of the node's trunks, if the token has a role. Raises LedgerError."""
    context = request.app[CONTEXT]
    context.tokens.require(request, role)
    if KEY_EXCHANGE not in request.app:
        if context.parts.vault is not None:
            hint = "A carrier compares its calls under an agreement, on the partner's account"
            raise NotFound("only a standalone node pairs calls by its trunks", hint=hint)
        raise NotFound("this node records no calls", hint="Give it the member's submit key and secret")
    if context.node.member_id is None:
        raise NotConfigured("this node's member has not been admitted yet")
    return request.app[KEY_EXCHANGE]


async def get_trunks(request: web.Request) -> PairTrunks:
    """Return your trunks, and what your recent calls suggest."""
    settings = require_exchange(request).settings
    member_id = request.app[CONTEXT].node.member_id or ""
    matcher = match_pair_trunks(settings.trunks, member_id)

    def analyse(calls: list[RecentCall]) -> tuple[Counter[Trunk], list[CallAddresses]]:
        seen = Counter[Trunk]()
        addresses = []
        for call in calls:
            seen.update(trunks_of_cdr(call.address, call.raw))
            addresses.append(CallAddresses.of(CallSides(call.address, call.raw), call.callee))
        return seen, addresses

    reader = request.app[CONTEXT].vault_reader
    assert reader is not None
    seen, addresses = await reader.run(lambda vault: analyse(read_recent_calls(vault)))
    partners = sorted({trunk.partner for trunk in settings.trunks.values()} - {member_id})
    return PairTrunks(
        member_id=member_id,
        trunks=settings.trunks,
        advice={partner: _setup_advice(request, settings, partner) for partner in partners},
        seen=list_seen_trunks(seen, matcher),
        suggestions=_suggest(request, settings, addresses),
    )


async def post_trunks(request: web.Request) -> TrunkChangeResult:
    """Add and remove trunks, from the next CDR on. The calls on them are marked for the partner."""
    context = request.app[CONTEXT]
    context.tokens.require(request, "transactions")
    exchange = require_exchange(request)
    change = await read_json(request, TrunkChange, bytes_max=BODY_BYTES_MAX)
    member_id = context.node.member_id or ""
    state = context.node.engine.head.chain.state
    apply = partial(_apply_change, change, state)
    had_trunks = bool(exchange.settings.trunks)
    trunks = apply(exchange.settings.trunks)
    if not change.is_preview:
        await exchange.change_trunks(apply)
    matcher = match_pair_trunks(trunks, member_id)

    now_ms = context.parts.now_ms()

    def count_matches(calls: list[RecentCall]) -> tuple[int, int]:
        matches = (matcher.match(CallSides.of_record(call.fields, now_ms)).trunks for call in calls)
        return len(calls), sum(any(trunk.rule.name in change.add for trunk in own) for own in matches)

    assert context.vault_reader is not None
    examined, matched = await context.vault_reader.run(lambda vault: count_matches(read_recent_calls(vault)))
    partners = sorted({trunk.partner for trunk in change.add.values()} - {member_id})
    advice = (
        []
        if change.is_preview
        else [each for name in partners for each in _setup_advice(request, exchange.settings, name)]
    )
    if trunks and not had_trunks:
        advice += _allowance_advice(state, member_id, now_ms)
    return TrunkChangeResult(member_id, trunks, advice, examined, matched)


def _apply_change(change: TrunkChange, state: State, present: Mapping[str, PairTrunk]) -> dict[str, PairTrunk]:
    """Return the trunks after a change. Raises FieldError."""
    if missing := [name for name in change.remove if name not in present]:
        raise FieldError("no such trunk", where="remove", actual=missing[0])
    trunks = {name: trunk for name, trunk in present.items() if name not in change.remove}
    rules = [rule for name, trunk in trunks.items() for rule in rules_of_declaration(name, trunk)]
    for name, trunk in change.add.items():
        if trunk.partner not in state.members:
            expected = suggest_name(trunk.partner, state.members)
            raise FieldError("unknown member", where="partner", expected=expected, actual=trunk.partner)
        if name in trunks:
            raise FieldError("a trunk with this name already exists", where=Setting("name", option="NAME"), actual=name)
        rules += _check_trunk(name, trunk, rules)
        trunks[name] = trunk
    if len(rules) > TRUNKS_MAX:
        raise FieldError("too many trunks", where="add", expected=f"at most {TRUNKS_MAX:,} networks and patterns")
    return trunks


def _check_trunk(name: str, trunk: PairTrunk, others: list[TrunkRule]) -> list[TrunkRule]:
    try:
        rules = rules_of_declaration(name, trunk)
        check_no_tie(rules, others)
    except ConfigError as error:
        raise FieldError.from_error(error) from None
    return rules


def _setup_advice(request: web.Request, settings: PairSettings, partner: str) -> list[PairAdvice]:
    node = request.app[CONTEXT].node
    version = node.engine.head.chain.state.protocol.version
    return list(advise_on_setup(Relation(node.member_id or "", partner, settings, version)))


def _allowance_advice(state: State, member_id: str, now_ms: int) -> list[PairAdvice]:
    """Return a warning if the member's records, at today's pace and with links, would exceed its daily allowance."""
    use = allowance_uses(state, member_id, now_ms).get("records")
    if use is None:
        return []
    daily_bytes = use.used_bytes * DAY_MS // max(now_ms % DAY_MS, HOUR_MS)
    percent = daily_bytes * (100 + LINK_GROWTH_PERCENT) // max(use.limit_bytes, 1)
    if percent < 100:
        return []
    text = f"Links add 42 bytes to each record. At today's pace, you would use {percent:,} % of your daily allowance"
    return [PairAdvice("setup", text, "Propose a higher allowance", "ledgerctl propose allowance --help")]


async def post_suggestions(request: web.Request) -> TrunkSuggestions:
    """Return the trunks that some calls suggest, by the members' endpoints and number ranges."""
    settings = require_exchange(request).settings
    sample = await read_json(request, SampleCalls, bytes_max=BODY_BYTES_MAX)
    return TrunkSuggestions(_suggest(request, settings, sample.calls))


def _suggest(request: web.Request, settings: PairSettings, calls: Iterable[CallAddresses]) -> list[TrunkSuggestion]:
    node = request.app[CONTEXT].node
    member_id = node.member_id or ""
    matcher = match_pair_trunks(settings.trunks, member_id)
    state = node.engine.head.chain.state
    return suggest_trunks(calls, matcher, state=state, numbering=node.calls.numbering(), member_id=member_id)


async def get_sealed_trunks(request: web.Request) -> web.Response:
    """Return your trunks and the members' pair keys for a separate agent, encrypted with your member's secret."""
    settings = require_exchange(request, "transactions").settings
    vault = request.app[CONTEXT].parts.vault
    assert vault is not None
    body = seal_pair_settings(vault, PairSettings(settings.trunks, settings.public_keys), step_bytes=SEALED_STEP_BYTES)
    return web.Response(body=body, content_type="application/octet-stream")


ROUTES: Final = (
    Route(
        "GET", "/v1/pair-trunks", get_trunks, "getPairTrunks", "List a node's trunks", roles=["private"], errors=[404]
    ),
    Route(
        "POST",
        "/v1/pair-trunks",
        post_trunks,
        "postPairTrunks",
        "Change a node's trunks",
        body=Content(TrunkChange, example={"add": {"beta": {"partner": "beta", "address": ["203.0.113.0/24"]}}}),
        roles=["private", "transactions"],
        errors=[404, 503, 507],
    ),
    Route(
        "POST",
        "/v1/pair-trunks/suggestions",
        post_suggestions,
        "postTrunkSuggestions",
        "Suggest trunks for some calls",
        body=Content(SampleCalls, example={"calls": [{"destination": "203.0.113.7", "callee": "+442079460000"}]}),
        roles=["private"],
        errors=[404],
    ),
    Route(
        "GET",
        "/v1/pair-trunks/sealed",
        get_sealed_trunks,
        "getSealedTrunks",
        "Get a node's trunks for its agents",
        responses=file_response("application/octet-stream", "Only the member's own agents can read it."),
        roles=["transactions"],
        errors=[404],
    ),
)
