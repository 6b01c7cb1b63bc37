"""The comparison of this member's calls with its partners': counts, calls, and the sides of a level's bad calls.

Source: docs/operate/pairs.md.
"""

import asyncio
import re
from collections.abc import AsyncIterator, Sequence
from functools import partial
from typing import Final, NamedTuple

from aiohttp import web

from ledger.cdr import read_record
from ledger.codec import decode
from ledger.errors import FieldError
from ledger.state.transition import block_time_ms
from ledger.transaction import Kind, Transaction
from ledger.util.time_units import DAY_MS, HOUR_MS, MINUTE_MS
from ledgerd.audit.chain.month_blocks import month_span_ms
from ledgerd.base.http.errors import NotFound
from ledgerd.base.http.routes import Parameter, Route, between, text
from ledgerd.base.runtime.count_format import format_count
from ledgerd.base.runtime.logs import run_in_background
from ledgerd.base.runtime.spelling import suggest_name
from ledgerd.base.runtime.tasks import cancel_tasks
from ledgerd.base.schemas.pairs import (
    OUTCOMES,
    SIDES,
    LevelSides,
    LevelSidesAnswer,
    PairDay,
    PairedCall,
    PairedCalls,
    PairSummary,
    PairSummaryAnswer,
    PartnerPairs,
)
from ledgerd.base.schemas.types import MemberName, choices
from ledgerd.governance.levels.level_history import StoredVotes, read_final_header
from ledgerd.governance.levels.tally import date_of, month_of
from ledgerd.governance.service_level import tested_paths
from ledgerd.node.api.chain.endpoints import record_position
from ledgerd.node.api.context import CONTEXT
from ledgerd.node.api.day_parameters import DAY, read_day, read_days
from ledgerd.node.api.levels.endpoints import MONTH, check_month
from ledgerd.node.api.long_requests import LongRequests
from ledgerd.node.api.month_levels import stored_final
from ledgerd.node.api.pairs.key_exchange import KEY_EXCHANGE, KeyExchange
from ledgerd.node.api.pairs.metrics import PairMetrics
from ledgerd.node.api.pairs.pairing_job import PAIRING_JOB, PairingJob, Partner, hours_of
from ledgerd.node.api.pairs.trunk_endpoints import require_exchange
from ledgerd.node.api.parameters import INDEX, TX_ID
from ledgerd.node.api.records.record_endpoints import QUERIES, TABLE
from ledgerd.pairs.advice import Relation, advise_on_calls, advise_on_setup
from ledgerd.pairs.call_records import find_marked_calls, read_member_records
from ledgerd.pairs.counts import CallCounts, describe_call, outcome_of, side_of, sum_counts

DEFAULT_DAYS: Final = 7
CALLS_DEFAULT: Final = 100
CALLS_MAX: Final = 10_000
REQUESTS_MAX: Final = 8
KINDS: Final = (*OUTCOMES, *SIDES, "notable")
"""``notable`` stands for the calls that differ, are at only one member, or are bad."""
_NOTABLE: Final = frozenset({"differing", "only_ours", "only_theirs", *SIDES})
_PAGE: Final = re.compile(r"([0-9]{1,15})-([0-9]{1,20})-([a-z0-9-]{0,32})")
_AUDIO_FIGURE: Final = re.compile(r"^quality\..*(mos_milli|r_milli|loss|lost)")
"""The fields that packet loss affects."""
_REQUESTS: Final = web.AppKey("pairing requests", LongRequests)


def set_up(app: web.Application) -> None:
    """Let a standalone node that records calls exchange pair keys, and pair calls. Raises StoreError."""
    context = app[CONTEXT]
    parts = context.parts
    if parts.pairs_calls and parts.vault is not None:
        app[KEY_EXCHANGE] = exchange = KeyExchange(context.node, parts.vault, parts.records_secret, context.agent_link)
        context.node.calls.actions.on_notice = exchange.receive
        agreements = None if parts.links is None else (parts.links, parts.records_secret)
        app[PAIRING_JOB] = PairingJob(context.node, exchange, app[QUERIES], agreements)
        app[_REQUESTS] = LongRequests(REQUESTS_MAX)
    metrics = PairMetrics(context.node, context.parts.now_ms)
    context.metrics.registry.register(metrics)
    if KEY_EXCHANGE in app:
        app.cleanup_ctx.append(partial(_run_tasks, metrics))


async def _run_tasks(metrics: PairMetrics, app: web.Application) -> AsyncIterator[None]:
    parts = app[CONTEXT].parts
    tasks = [run_in_background(app[KEY_EXCHANGE].run())]
    # Metrics would show anyone who may read them with whom this member exchanges calls.
    if parts.has_records_table and not parts.is_open_to_anyone:
        tasks.append(run_in_background(metrics.follow(app[PAIRING_JOB])))
    yield
    await cancel_tasks(*tasks)
    await app[_REQUESTS].close()
    await app[PAIRING_JOB].close()


def _today(request: web.Request) -> int:
    return request.app[CONTEXT].parts.now_ms() // DAY_MS


async def _partners(request: web.Request, name: str | None) -> list[Partner]:
    """Return all partners, or the one with a name. Raises NotFound."""
    partners = await request.app[PAIRING_JOB].partners(also=name)
    node = request.app[CONTEXT].node
    if name is None:
        return list(partners.values())
    # Keys stay in the state, so a removed member is found too.
    others = {key.member_id for key in node.engine.head.chain.state.keys.values()} - {node.member_id or ""}
    if name not in others:
        what = "this is your own member" if name == node.member_id else "unknown member"
        raise NotFound(what, where="member", expected=suggest_name(name, others), actual=name)
    return [partners[name]]


async def get_pairs(request: web.Request) -> PairSummaryAnswer:
    """Count how your records and each partner's compare, by the day of the calls. The partner gets the same result."""
    request.app[CONTEXT].tokens.require(request, "private")
    last = read_day(request, "to", _today(request))
    days = read_days(request, first_by_default=last - DEFAULT_DAYS + 1, last=last)
    member = request.query.get("member")
    require_exchange(request)
    partners = await _partners(request, member)
    work = partial(_summarise, request.app, partners, days)
    return PairSummaryAnswer(await request.app[_REQUESTS].wait_for(("summary", member, days), work))


async def _summarise(app: web.Application, partners: Sequence[Partner], days: range) -> PairSummary:
    node = app[CONTEXT].node
    job = app[PAIRING_JOB]
    member_id = node.member_id or ""
    counted = await job.count_days(partners, days, job.level_rules)
    now_ms = app[CONTEXT].parts.now_ms()
    version = node.engine.head.chain.state.protocol.version

    def describe(partner: Partner, by_day: dict[int, CallCounts]) -> PartnerPairs:
        total = sum_counts(by_day.values())
        if now_ms // DAY_MS not in days:
            # Later days may have ended it.
            total.silent_since_ms = None
        relation = Relation(member_id, partner.name, app[KEY_EXCHANGE].settings, version, bool(partner.keys.agreements))
        return PartnerPairs(
            member_id=partner.name,
            counts=total.to_schema(),
            days=[PairDay(date_of(day), counts.to_schema()) for day, counts in by_day.items()],
            silent_since_ms=total.silent_since_ms,
            advice=[*advise_on_setup(relation), *advise_on_calls(partner.name, total, now_ms)],
        )

    described = [describe(partner, counted[partner.name]) for partner in partners]
    is_partial = bool(partners) and await asyncio.to_thread(_first_complete_ms, app) > days[0] * DAY_MS
    return PairSummary(member_id, date_of(days[0]), date_of(days[-1]), described, is_partial)


def _first_complete_ms(app: web.Application) -> int:
    """Return the time from which the records table has every call."""
    node = app[CONTEXT].node
    progress = app[TABLE].progress
    if progress.from_height <= 1 or progress.from_height > progress.height:
        return 0
    return block_time_ms(node.genesis, read_final_header(node.store, progress.from_height).slot)


class _Listing(NamedTuple):
    member: str
    day: int
    kind: str
    after: tuple[int, int, str]
    """The setup, position and sender of the last call on the page before."""
    limit: int


async def get_calls(request: web.Request) -> PairedCalls:
    """List a day's calls with a member, with both records of each."""
    request.app[CONTEXT].tokens.require(request, "private")
    kind = request.query.get("kind", "")
    if "kind" in request.query and kind not in KINDS:
        raise FieldError("invalid kind", where="kind", expected=suggest_name(kind, KINDS), actual=kind)
    limit = request.query.get("limit", str(CALLS_DEFAULT))
    if not (re.fullmatch("[0-9]{1,5}", limit) and 1 <= int(limit) <= CALLS_MAX):
        raise FieldError(f"must be between 1 and {CALLS_MAX}", where="limit", actual=limit)
    page = _PAGE.fullmatch(request.query.get("page", "0-0-"))
    if page is None:
        raise FieldError("invalid page", where="page", expected="the next_page of an earlier response")
    listing = _Listing(
        member=request.match_info["member_id"],
        day=read_day(request, "day", _today(request)),
        kind=kind,
        after=(int(page[1]), int(page[2]), page[3]),
        limit=int(limit),
    )
    require_exchange(request)
    (partner,) = await _partners(request, listing.member)
    work = partial(_list_calls, request.app[PAIRING_JOB], partner, listing)
    return await request.app[_REQUESTS].wait_for(listing, work) or PairedCalls(None)


async def _list_calls(job: PairingJob, partner: Partner, listing: _Listing) -> PairedCalls:
    member_id = partner.keys.member_id
    wanted = _NOTABLE if listing.kind == "notable" else frozenset([listing.kind] if listing.kind else OUTCOMES)
    rules = job.level_rules
    listed = list[PairedCall]()
    last = listing.after
    for each in await job.slices([partner], hours_of(listing.day)):
        known = job.known_counts(each, rules)
        if each.minutes.stop * MINUTE_MS <= listing.after[0] or (known and wanted.isdisjoint(known.calls)):
            continue
        calls, _ = await job.compare(each, rules)
        for call in filter(each.has, calls):
            is_wanted = outcome_of(call, member_id) in wanted or side_of(call, member_id) in wanted
            if is_wanted and call.order > listing.after:
                if len(listed) == listing.limit:
                    return PairedCalls(listed, "-".join(map(str, last)))
                listed.append(describe_call(call, member_id, partner.name))
                last = call.order
    return PairedCalls(listed)


async def get_record_pairs(request: web.Request) -> PairedCalls:
    """Find the other member's record of a call. A transit call has one at each side, and most calls have none."""
    request.app[CONTEXT].tokens.require(request, "private")
    tx_id, index = record_position(request)
    require_exchange(request)
    work = partial(_find_record, request.app, tx_id, index)
    return PairedCalls(await request.app[_REQUESTS].wait_for((tx_id, index), work))


async def _find_record(app: web.Application, tx_id: bytes, index: int) -> list[PairedCall]:
    node = app[CONTEXT].node
    job = app[PAIRING_JOB]
    raw = await asyncio.to_thread(node.store.body, tx_id)
    transaction = None if raw is None else decode(raw, Transaction)
    if not raw or not transaction or transaction.envelope.kind is not Kind.RECORDS or index >= len(transaction.items):
        raise NotFound("no such record", where="tx_id", actual=f"{tx_id.hex()}/{index}")
    records = read_member_records(raw, tx_id, 0, [index], None)
    setup_ms = read_record(transaction.items[index]).setup_ms
    partners = [
        partner
        for partner in (await job.partners()).values()
        if transaction.envelope.member_id in {node.member_id, partner.name} and find_marked_calls(records, partner.keys)
    ]
    found = []
    for each in await job.slices(partners, range(setup_ms // HOUR_MS, setup_ms // HOUR_MS + 1)):
        if setup_ms // MINUTE_MS in each.minutes:
            calls, _ = await job.compare(each, job.level_rules)
            found += [
                describe_call(call, each.partner.keys.member_id, each.partner.name)
                for call in calls
                if any(
                    record and (record.index, record.tx_id) == (index, tx_id) for record in (call.record, call.other)
                )
            ]
    return found


async def get_level_sides(request: web.Request) -> LevelSidesAnswer:
    """Count how many of the bad calls between you and your partners likely lost their packets on the other side."""
    request.app[CONTEXT].tokens.require(request, "private")
    month = request.query.get("month", month_of(_today(request)))
    check_month(month)
    require_exchange(request)
    work = partial(_count_sides, request.app, month)
    return LevelSidesAnswer(await request.app[_REQUESTS].wait_for(("sides", month), work))


async def _count_sides(app: web.Application, month: str) -> list[LevelSides]:
    node = app[CONTEXT].node
    job = app[PAIRING_JOB]
    partners = list((await job.partners()).values())
    votes = StoredVotes(node.store, node.genesis, await stored_final(node))
    levels = [adopted.level for adopted in (await asyncio.to_thread(votes.levels_at_end, month)).levels]
    about_audio = {level.name for level in levels if any(map(_AUDIO_FIGURE.search, tested_paths(level)))}
    if not about_audio:
        return []
    names = {level.to_rule().name: level.name for level in levels}
    from_ms, until_ms = month_span_ms(month)
    days = range(from_ms // DAY_MS, min(until_ms // DAY_MS, app[CONTEXT].parts.now_ms() // DAY_MS + 1))
    counted = await job.count_days(partners, days, tuple(level.to_rule() for level in levels))
    total = sum_counts(counts for by_day in counted.values() for counts in by_day.values())
    sides = []
    for (rule, member_id), bad in sorted(total.bad.items()):
        if names[rule] not in about_audio:
            continue
        unknown = total.bad_unlocated[rule, member_id]
        other_side = total.bad_on_other_side[rule, member_id]
        others = "a partner" if member_id == node.member_id else "you"
        text = (
            f"{member_id}: {other_side:,} of its {format_count(bad, 'bad call')} with {others} "
            "likely lost packets on the other side"
        ) + f"; the side of {unknown:,} is unknown" * bool(unknown)
        sides.append(LevelSides(names[rule], member_id, bad, other_side, text))
    return sides


ROUTES: Final = (
    Route(
        "GET",
        "/v1/pairs",
        get_pairs,
        "getPairs",
        "Compare your records with your partners'",
        parameters=[
            Parameter("from", DAY, "The first day (UTC). By default, six days before the last."),
            Parameter("to", DAY, "The last day (UTC), which is included. By default, today."),
            Parameter("member", str, "Only the calls with this member."),
        ],
        roles=["private"],
        errors=[404, 503],
    ),
    Route(
        "GET",
        "/v1/pairs/{member_id}",
        get_calls,
        "getPairedCalls",
        "List your calls with a member",
        parameters=[
            Parameter("member_id", MemberName, "The other member.", example="beta"),
            Parameter("day", DAY, "The day on which the calls were set up (UTC). By default, today."),
            Parameter(
                "kind",
                text(choices(*KINDS)),
                "Only the calls of one count. `notable`: those that differ, are at only one member, or are bad.",
            ),
            Parameter("limit", between(1, CALLS_MAX), "The number of calls on a page.", default=CALLS_DEFAULT),
            Parameter("page", str, "The `next_page` of the previous response."),
        ],
        roles=["private"],
        errors=[404, 503],
    ),
    Route(
        "GET",
        "/v1/records/{tx_id}/{index}/pairs",
        get_record_pairs,
        "getRecordPairs",
        "Find the other member's record of a call",
        parameters=[TX_ID, INDEX],
        roles=["private"],
        errors=[404, 503],
    ),
    Route(
        "GET",
        "/v1/levels/sides",
        get_level_sides,
        "getLevelSides",
        "Count the bad calls that were likely on the other side",
        parameters=[Parameter("month", MONTH, "The month (UTC). By default, the current one.")],
        roles=["private"],
        errors=[404, 503],
    ),
)
