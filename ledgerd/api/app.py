"""Builds the HTTP application of a node's API: routes, middlewares and background tasks."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from functools import partial
from typing import Final

from aiohttp import hdrs, web
from aiohttp.typedefs import Handler, Middleware

from ledger.errors import ArchiveUnavailable
from ledgerd.api.backend import Backend
from ledgerd.api.calls import call_endpoints, number_ranges, routing, user_endpoints
from ledgerd.api.chain import endpoints as chain_endpoints
from ledgerd.api.chain import light_client_proofs, receipts, streamed_responses, transparency_log
from ledgerd.api.context import CONTEXT, ApiParts, Context
from ledgerd.api.explorer import endpoints as explorer
from ledgerd.api.explorer import page as explorer_page
from ledgerd.api.governance import double_signing
from ledgerd.api.governance import endpoints as governance
from ledgerd.api.ingest import endpoints as submission_endpoints
from ledgerd.api.metrics import Metrics
from ledgerd.api.query_parameters import reject_unknown_parameters
from ledgerd.api.record_intake import RecordIntake, VaultWriter
from ledgerd.api.records import downloads, figures, private_search
from ledgerd.api.records import record_endpoints as records
from ledgerd.api.settlement import endpoints as settlement
from ledgerd.api.settlement import messages_and_disputes
from ledgerd.audit.proofs.final_block import ProofReader
from ledgerd.http.access import BODY_MEMORY, BodyMemory, Tokens, host_check_middleware
from ledgerd.http.json_responses import problem_middleware
from ledgerd.http.request_log import log_requests, request_count_middleware
from ledgerd.node.store_with_archive import StoreWithArchive
from ledgerd.runtime.logs import get_log
from ledgerd.runtime.threads import run_in_thread

ROUTES: Final = (
    web.post("/v1/records", submission_endpoints.post_records),
    web.get("/v1/records", records.get_records),
    web.get("/v1/records/export", records.get_export),
    web.get("/v1/records/calls.csv", downloads.get_csv),
    web.get("/v1/records/calls.jsonl", downloads.get_jsonl),
    web.get("/v1/records/figures", figures.get_figures),
    web.post("/v1/records/find", private_search.post_find),
    web.post("/v1/transactions", submission_endpoints.post_transactions),
    web.post("/v1/ingest/kamailio", submission_endpoints.post_kamailio),
    web.post("/v1/calls", call_endpoints.forward),
    web.get("/v1/calls/announce", call_endpoints.forward, allow_head=False),
    web.post("/v1/calls/announce", call_endpoints.forward),
    web.get("/v1/calls/verdict", call_endpoints.forward, allow_head=False),
    web.post("/v1/calls/verdict", call_endpoints.forward),
    web.get("/v1/calls/alarms", call_endpoints.get_alarms),
    web.get("/v1/calls/proxies/{name}", call_endpoints.forward, allow_head=False),
    web.post("/v1/calls/{id}", call_endpoints.forward),
    web.get("/v1/calls/{id}/answered", call_endpoints.forward, allow_head=False),
    web.get("/v1/calls/{id}/ended", call_endpoints.forward, allow_head=False),
    web.get("/v1/head", chain_endpoints.get_head),
    web.get("/v1/blocks/{block}", chain_endpoints.get_block),
    web.get("/v1/transactions/{tx_id}", chain_endpoints.get_transaction),
    web.get("/v1/promises", chain_endpoints.get_transaction_statuses),
    web.get("/v1/records/{tx_id}/{index}", chain_endpoints.get_record),
    web.get("/v1/records/{tx_id}/{index}/receipt", receipts.get_receipt),
    web.get("/v1/route", routing.get_route),
    web.post("/v1/registrations", routing.post_registration),
    web.post("/v1/registrations/own", routing.post_own_registration),
    web.get("/v1/registrations/own/challenge", user_endpoints.get_challenge),
    web.post("/v1/registrations/own/calls", user_endpoints.post_subscription),
    web.post("/v1/registrations/own/answer", user_endpoints.post_decision),
    web.post("/v1/registrations/own/record", user_endpoints.post_own_record),
    web.get("/v1/producers", governance.get_producers),
    web.get("/v1/members", governance.get_members),
    web.get("/v1/members/{member_id}", governance.get_member),
    web.get("/v1/keys", governance.get_keys),
    web.get("/v1/candidates", governance.get_candidates),
    web.get("/v1/proposals", governance.get_proposals),
    web.get("/v1/decisions", governance.get_decisions),
    web.post("/v1/decisions", governance.post_decisions),
    web.get("/v1/state", governance.get_state_entry),
    web.get("/v1/evidence", double_signing.get_double_signing_evidence),
    web.get("/v1/erasures", messages_and_disputes.get_erasures),
    web.get("/v1/letters", messages_and_disputes.get_encrypted_messages),
    web.get("/v1/disputes", messages_and_disputes.get_disputes),
    web.get("/v1/numbers", number_ranges.get_numbers),
    web.get("/v1/numbers/wishes", number_ranges.get_range_requests),
    web.get("/v1/numbers/points", number_ranges.get_points_of_all_members),
    web.get("/v1/numbers/warnings", number_ranges.get_warnings),
    web.get("/v1/numbers/{number}", number_ranges.get_number),
    web.get("/v1/settlement", settlement.get_overview),
    web.get("/v1/settlement/session", settlement.get_session),
    web.get("/v1/settlement/accounts", settlement.get_accounts),
    web.get("/v1/settlement/statements", settlement.get_statements),
    web.get("/v1/settlement/statements/{partner}/{period}", settlement.get_statement),
    web.get("/v1/settlement/statements/{partner}/{period}/pdf", settlement.get_statement_pdf),
    web.get("/v1/settlement/statements/{partner}/{period}/calls", settlement.get_statement_calls, allow_head=False),
    web.get("/v1/settlement/unpriced", settlement.get_unpriced),
    web.get("/v1/settlement/transit", settlement.get_transit),
    web.get("/v1/settlement/agreements", settlement.get_agreements),
    web.post("/v1/settlement/agreements", settlement.post_offer),
    web.get("/v1/settlement/agreements/{partner}/{offer_id}", settlement.get_offer),
    web.post("/v1/settlement/agreements/{partner}/{offer_id}", settlement.post_offer_step),
    web.get("/v1/settlement/agreements/{partner}/{offer_id}/rates/{member_id}", settlement.get_offer_deck),
    web.post("/v1/settlement/mailbox", settlement.post_mailbox),
    web.post("/v1/settlement/signatures", settlement.post_signature),
    web.get("/v1/settlement/trunks", settlement.get_trunks),
    web.put("/v1/settlement/trunks/{partner}", settlement.put_trunks),
    web.get("/v1/settlement/rates", settlement.get_rate_notices),
    web.post("/v1/settlement/rates", settlement.post_rate_notice),
    web.get("/v1/settlement/rates/{notice_id}", settlement.get_rate_notice),
    web.post("/v1/settlement/corrections", settlement.post_corrections),
    web.get("/v1/settlement/corrections/{partner}/{correction_id}/calls", settlement.get_correction_calls),
    web.post("/v1/settlement/notes", settlement.post_note),
    web.post("/v1/settlement/notes/{partner}/{note_id}", settlement.post_note_step),
    web.get("/v1/settlement/calls/{tx_id}/{index}/parties", settlement.get_call_parties),
    web.get("/v1/settlement/disputes/{dispute_id}/calls", settlement.get_dispute_calls),
    web.get("/v1/settlement/disputes", settlement.get_disputes),
    web.post("/v1/settlement/disputes", settlement.post_dispute),
    web.post("/v1/settlement/disputes/{dispute_id}", settlement.post_dispute_step),
    web.get("/v1/settlement/disputes/{dispute_id}/evidence", settlement.get_dispute_evidence),
    web.get("/v1/settlement/claim", settlement.get_dispute_preview),
    web.get("/v1/settlement/balances", settlement.get_balances),
    web.post("/v1/settlement/balances", settlement.post_balance_step),
    web.get("/v1/settlement/balances/{partner}/{period}/pdf", settlement.get_balance_pdf),
    web.get("/v1/settlement/workbook", settlement.get_workbook),
    web.get("/v1/settlement/calls/{tx_id}/{index}", settlement.get_call),
    web.get("/v1/settlement/differences", settlement.get_differences),
    web.get("/v1/settlement/tasks/{task_id}", settlement.get_task),
    web.get("/v1/energy/pops", routing.get_pop_ranking),
    web.get("/v1/peers", chain_endpoints.get_peers),
    web.get("/v1/status", chain_endpoints.get_status),
    web.get("/v1/genesis", chain_endpoints.get_genesis),
    web.get("/v1/light/final", light_client_proofs.get_final),
    web.get("/v1/light/set-changes", light_client_proofs.get_voting_set_changes),
    web.get("/v1/light/headers", light_client_proofs.get_headers),
    web.get("/v1/light/history", light_client_proofs.get_history),
    web.get("/v1/light/consistency", light_client_proofs.get_consistency),
    web.post("/v1/light/cosignatures", transparency_log.post_cosignatures),
    web.get("/checkpoint", transparency_log.get_checkpoint),
    web.get("/tile/{level}/{tile:.+}", transparency_log.get_tile),
    web.get("/v1/events", streamed_responses.get_events, allow_head=False),
    web.get("/v1/export", streamed_responses.get_export, allow_head=False),
    web.get("/v1/archive/{number}", streamed_responses.get_archive, allow_head=False),
    web.get("/v1/search", explorer.get_search),
    web.get("/v1/explore", explorer.get_overview),
    web.get("/v1/explore/blocks", explorer.get_blocks),
    web.get("/v1/explore/blocks/{block}", explorer.get_block),
    web.get("/v1/explore/codecs", explorer.get_codecs),
    web.get("/metrics", chain_endpoints.get_metrics),
    web.get("/healthz", chain_endpoints.get_health),
    web.get("/openapi.json", chain_endpoints.get_openapi),
    web.get("/", explorer_page.get_page),
    web.get("/explorer/{file}", explorer_page.get_file),
    web.get("/explorer/{directory}/{file}", explorer_page.get_file),
)


def make_app(node: Backend, parts: ApiParts) -> web.Application:
    """Return the HTTP application for ``node``, with the settings in ``parts``.

    Run it with ``auto_decompress=False``, because it refuses compressed bodies.
    """
    writer = VaultWriter(parts.vault) if parts.vault is not None else None
    ingest = RecordIntake(node, writer) if writer is not None else None
    app = web.Application(
        middlewares=[
            log_requests,
            request_count_middleware(node.counters),
            problem_middleware,
            host_check_middleware(parts.hosts),
            reject_unknown_parameters,
            load_archived_blocks(node),
        ]
    )
    app[CONTEXT] = Context(
        node,
        ProofReader(node.store, node.genesis),
        parts,
        Tokens(parts.tokens, parts.now_ms),
        writer,
        ingest,
        Metrics(node),
    )
    app[BODY_MEMORY] = BodyMemory()
    app[streamed_responses.EXPORT_SLOTS] = asyncio.Semaphore(streamed_responses.EXPORTS_MAX)
    app.router.add_routes(ROUTES)
    app[streamed_responses.OPEN_STREAMS] = set()
    app.on_shutdown.append(streamed_responses.end_streams)
    app.cleanup_ctx.append(_run_vault_writer)
    transparency_log.set_up(app)
    explorer.set_up(app)
    records.set_up(app)
    routing.add_route_quality_cache(app)
    user_endpoints.set_up(app)
    app[figures.FIGURES_CACHE] = figures.FiguresCache()
    return app


async def _run_vault_writer(app: web.Application) -> AsyncIterator[None]:
    """Before the first request, repair the vault after a crash; after the last request, finish all writes to it."""
    context = app[CONTEXT]
    if context.ingest is not None:
        count = await context.ingest.add_missing_positions()
        if count:
            get_log("api").info("records found again after a crash", records=count)
    yield
    if context.writer is not None:
        await context.writer.close()


ARCHIVE_LOADS_MAX: Final = 4
"""Maximum number of archived blocks that are loaded for one request: the requested one, and others that it needs."""


def load_archived_blocks(node: Backend) -> Middleware:
    """Return a middleware: if a GET request needs archived blocks, it loads them and processes the request again."""

    @web.middleware
    async def middleware(request: web.Request, handler: Handler) -> web.StreamResponse:
        for _ in range(ARCHIVE_LOADS_MAX):
            try:
                return await handler(request)
            except ArchiveUnavailable as error:
                store = node.store
                if error.height is None or request.method != hdrs.METH_GET or not isinstance(store, StoreWithArchive):
                    raise
                # In a thread of its own, not one of the shared ones, because an archive may take long or never answer.
                await run_in_thread(partial(store.load, error.height))
        return await handler(request)

    return middleware
