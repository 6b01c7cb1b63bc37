"""The results of a month, as JSON and as a member's PDF.

Source: docs/operate/service-levels.md.
"""

import asyncio
from collections.abc import AsyncIterator
from typing import Final

from aiohttp import hdrs, web

from ledger.errors import ArchiveUnavailable, EncodingError, LedgerError
from ledger.state.transition import ChainState, block_time_ms
from ledger.util.time_units import DAY_MS
from ledgerd.audit.chain.month_blocks import MONTH_PATTERN, is_month
from ledgerd.base.http.errors import NotFound, Overloaded
from ledgerd.base.http.routes import Parameter, Route, file_response, text
from ledgerd.base.runtime.logs import run_in_background
from ledgerd.base.runtime.tasks import cancel_tasks
from ledgerd.base.schemas.levels import LevelMonth
from ledgerd.base.schemas.types import MemberName, matching
from ledgerd.governance.level_terms import CARBON_FIELD
from ledgerd.governance.levels.energy_sources import describe_without_records
from ledgerd.governance.levels.established import Judge
from ledgerd.governance.levels.level_history import StoredVotes, read_final_header
from ledgerd.governance.levels.results import CountedRange, MonthLevels, level_in, month_results, only_member
from ledgerd.governance.levels.tally import Tally, month_of
from ledgerd.governance.service_level import explain_level, tested_paths
from ledgerd.node.api.backend import Backend
from ledgerd.node.api.context import CONTEXT
from ledgerd.node.api.levels.counting_job import COUNTING_JOB, CountingJob, MonthBlocks, find_month_blocks
from ledgerd.node.api.levels.energy import read_member_energy
from ledgerd.node.api.levels.metrics import LevelMetrics
from ledgerd.node.api.long_requests import WAIT_S
from ledgerd.node.api.month_levels import stored_final


def set_up(app: web.Application) -> None:
    """Add the counting job to ``app``, with its task and its metrics."""
    context = app[CONTEXT]
    app[COUNTING_JOB] = CountingJob(context.node)
    context.metrics.registry.register(LevelMetrics(context.node, app[COUNTING_JOB], context.parts.now_ms))
    app.cleanup_ctx.append(_run_job)


async def _run_job(app: web.Application) -> AsyncIterator[None]:
    task = run_in_background(app[COUNTING_JOB].run())
    yield
    await cancel_tasks(task)


async def get_levels(request: web.Request) -> LevelMonth:
    """Return each member's verdicts and figures for a month, by the levels in force at its end.

    A month that has not been counted yet is counted now. `ledger-verify` gets the same counts independently.
    """
    return await _count_month(request, request.query.get("month"), request.query.get("member"))


async def get_report(request: web.Request) -> web.Response:
    """Return a member's monthly report as an unsigned PDF."""
    # Imported late: few nodes ever write a PDF.
    from ledgerd.governance.levels.report_pdf import report_pdf

    month = request.match_info["month"]
    member_id = request.match_info["member_id"]
    answer = await _count_month(request, month, member_id)
    if answer.is_counting:
        raise Overloaded("the node is still counting this month", hint="Retry in a minute")
    genesis = request.app[CONTEXT].node.genesis
    try:
        assumptions = (await read_member_energy(request, month, member_id))[0].assumptions
    except LedgerError:
        # The report needs no records table.
        assumptions = describe_without_records(genesis)
    pdf = await asyncio.to_thread(report_pdf, answer.results, genesis, assumptions)
    disposition = f'attachment; filename="{member_id}-{month}.pdf"'
    return web.Response(body=pdf, content_type="application/pdf", headers={hdrs.CONTENT_DISPOSITION: disposition})


def check_month(month: str) -> None:
    """Raise EncodingError unless a parameter is a month."""
    if not is_month(month):
        raise EncodingError("invalid month", where="month", expected="YYYY-MM", actual=month)


async def _count_month(request: web.Request, month: str | None, member_id: str | None) -> LevelMonth:
    node = request.app[CONTEXT].node
    job = request.app[COUNTING_JOB]
    final = await stored_final(node)
    final_ms = block_time_ms(node.genesis, max(0, final.slot))
    month = month_of(final_ms // DAY_MS) if month is None else month
    check_month(month)
    # Keys stay in the state, so a removed member is found too.
    if member_id is not None and all(key.member_id != member_id for key in final.state.keys.values()):
        raise NotFound("unknown member", where="member", actual=member_id)
    blocks, levels, last_ms = await asyncio.to_thread(_plan_month, node, final, month)
    await job.wait_for(levels.counted, blocks, timeout_s=WAIT_S)
    obstacle = job.obstacle(levels.counted, blocks)
    if obstacle is not None and not isinstance(obstacle, ArchiveUnavailable):
        raise obstacle
    # A decision that has taken effect meanwhile may be among the counted blocks.
    has_same_rules = node.engine.final.chain.state.protocol == final.state.protocol
    is_complete = job.has_counted(levels.counted, blocks) and has_same_rules
    stored = {conditions: job.tallies.get(conditions) for conditions in levels.counted}
    ends = [
        (each.to_height, each.to_time_ms) if each else (0, node.genesis.genesis_time_ms) for each in stored.values()
    ]
    counted = CountedRange(
        month,
        *((blocks.heights[-1], last_ms) if blocks.is_closed else min(ends)),
        is_closed=blocks.is_closed,
        is_partial=blocks.lacks_earlier_blocks or not is_complete,
    )
    tallies = {conditions: each.tally if each else Tally() for conditions, each in stored.items()}
    results = month_results(counted, levels, tallies, final.state.members if member_id is None else [member_id])
    if member_id is not None:
        results = only_member(results, member_id)
    return LevelMonth(
        results=results,
        is_counting=not is_complete and obstacle is None,
        words={level.name: explain_level(level_in(level)) for level in results.levels},
        not_established=Judge.of_month(node.genesis, results).doubts(results.levels),
        carbon_levels=[level.name for level in results.levels if CARBON_FIELD in tested_paths(level_in(level))],
    )


def _plan_month(node: Backend, final: ChainState, month: str) -> tuple[MonthBlocks, MonthLevels, int]:
    """Return a month's blocks and levels, and the time of its last block if it is closed."""
    blocks = find_month_blocks(node, final, month)
    last_slot = read_final_header(node.store, blocks.heights[-1]).slot if blocks.is_closed else 0
    levels = StoredVotes(node.store, node.genesis, final).levels_at_end(month)
    return blocks, levels, block_time_ms(node.genesis, last_slot)


MONTH: Final = text(matching(f"^{MONTH_PATTERN}$", "2026-11"))
ROUTES: Final = (
    Route(
        "GET",
        "/v1/levels",
        get_levels,
        "getLevels",
        "Get the members' service levels and figures for a month",
        parameters=[
            Parameter("month", MONTH, "The month in which the calls were set up (UTC). By default, the current one."),
            Parameter("member", str, "Only this member."),
        ],
        errors=[404, 503],
    ),
    Route(
        "GET",
        "/v1/levels/{month}/{member_id}/pdf",
        get_report,
        "getLevelReport",
        "Get a member's monthly report, unsigned",
        parameters=[
            Parameter("month", MONTH, "The month (UTC).", example="2026-11"),
            Parameter("member_id", MemberName, "The member.", example="alpha"),
        ],
        responses=file_response("application/pdf", "The report."),
        errors=[404, 503],
    ),
)
