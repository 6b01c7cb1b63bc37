"""Routes for blocks, transactions, records, proofs and the state of the node."""

from typing import Annotated, Final

from msgspec import Meta

from ledger.codec import INT_MAX
from ledger.commitment import PRIVATE_FIELDS
from ledger.rules.record_flags import DISTANCE_KM_MAX
from ledgerd.audit.light.client import HEADERS_MAX
from ledgerd.base.http.probes import probe_routes
from ledgerd.base.http.routes import Content, Parameter, Route, between, file_response, text
from ledgerd.base.schemas.chain import Health, Transaction
from ledgerd.base.schemas.types import JsonObject, matching
from ledgerd.node.api.chain import endpoints, light_client_proofs, receipts, streamed_responses, transparency_log
from ledgerd.node.api.parameters import BLOCK, INDEX, TX_ID, Number

_FIELD: Final = f"({'|'.join(PRIVATE_FIELDS)})"
_TILE: Final = (
    r"^(x([1-9][0-9]{2}|0[1-9][0-9]|00[1-9])/(x[0-9]{3}/){0,6})?[0-9]{3}"
    r"(\.p/([1-9][0-9]?|1[0-9]{2}|2[0-4][0-9]|25[0-5]))?$"
)
_OCTETS: Final = "application/octet-stream"
_Genesis = Annotated[JsonObject, Meta(extra_json_schema={"required": ["chain_id", "version", "name"]})]

ROUTES: Final = (
    Route(
        "GET",
        "/v1/head",
        endpoints.get_head,
        "getHead",
        "Get the latest block and the latest final block",
        is_public=True,
    ),
    Route(
        "GET",
        "/v1/blocks/{block}",
        endpoints.get_block,
        "getBlock",
        "Get a block by height or id",
        parameters=[BLOCK],
        errors=[404, 503],
    ),
    Route(
        "GET",
        "/v1/transactions/{tx_id}",
        endpoints.get_transaction,
        "getTransaction",
        "Get a transaction",
        "With `Accept: application/msgpack`, returns the encoded transaction instead of JSON.",
        parameters=[TX_ID],
        responses={200: Content(Transaction)},
        errors=[404, 503],
    ),
    Route(
        "GET",
        "/v1/promises",
        endpoints.get_transaction_statuses,
        "getPromises",
        "Get the status of multiple transactions",
        (
            "If a transaction is not in a block and its expiry is earlier than the timestamp of the latest "
            "final block, it will never be included. With the header `Prefer: wait=SECONDS`, the node answers as soon "
            "as the transactions are final, or after that time."
        ),
        parameters=[
            Parameter(
                "tx_ids",
                text(matching("^,*([0-9a-f]{64}(,+[0-9a-f]{64}){0,63},*)?$")),
                "Up to 64 transaction ids, separated by commas.",
                default="",
            )
        ],
        errors=[404],
        is_public=True,
    ),
    Route(
        "GET",
        "/v1/records/{tx_id}/{index}",
        endpoints.get_record,
        "getRecord",
        "Get a record and its status",
        (
            "Private fields are included if the token has the `private` role and the node belongs to the "
            "carrier that created the record."
        ),
        parameters=[
            TX_ID,
            INDEX,
            Parameter(
                "distance_km",
                between(0, DISTANCE_KM_MAX),
                "Ground distance between the two parties, if known. Used to flag impossibly short delays.",
            ),
        ],
        roles=["private"],
        is_token_optional=True,
        errors=[404, 503],
    ),
    Route(
        "GET",
        "/v1/records/{tx_id}/{index}/receipt",
        receipts.get_receipt,
        "getReceipt",
        "Get the receipt of a final record",
        (
            "`reveal` requires the `private` role, and is available only on a node of the carrier that "
            "created the record."
        ),
        parameters=[
            TX_ID,
            INDEX,
            Parameter(
                "reveal",
                text(matching(f"^(all|{_FIELD}(,{_FIELD})*)$", "caller,call_id")),
                "Private fields to include, separated by commas, or `all`.",
            ),
            Parameter(
                "keys",
                text(matching("^[0-9a-f]{40}(,[0-9a-f]{40}){0,3}$")),
                "Up to 4 additional key ids, separated by commas. The receipt then also proves who owns these keys.",
            ),
        ],
        responses={200: Content(JsonObject, "A self-contained proof for `ledger-verify`; see docs/spec/protocol.md.")},
        roles=["private"],
        is_token_optional=True,
        errors=[404, 503],
        is_public=True,
    ),
    Route(
        "GET",
        "/v1/peers",
        endpoints.get_peers,
        "getPeers",
        "List the connected peers",
    ),
    Route(
        "GET",
        "/v1/status",
        endpoints.get_status,
        "getStatus",
        "Get the status of the node",
    ),
    Route(
        "GET",
        "/v1/genesis",
        endpoints.get_genesis,
        "getGenesis",
        "Get the genesis file",
        responses={200: Content(_Genesis, "The contents of `genesis.json`.")},
        is_public=True,
    ),
    Route(
        "GET",
        "/v1/light/final",
        light_client_proofs.get_final,
        "getLightFinal",
        "Get a proof of the latest final block and its voting set",
        errors=[503],
        is_public=True,
    ),
    Route(
        "GET",
        "/v1/light/set-changes",
        light_client_proofs.get_voting_set_changes,
        "getLightSetChanges",
        "Get proofs of voting set changes",
        "Returns at most 32 changes.",
        parameters=[
            Parameter(
                "after",
                between(0, INT_MAX),
                "Number of the last voting set known to the client; 0 for the genesis set.",
                default=0,
            )
        ],
        errors=[503],
        is_public=True,
    ),
    Route(
        "GET",
        "/v1/light/headers",
        light_client_proofs.get_headers,
        "getLightHeaders",
        "List signed headers of the best chain",
        parameters=[
            Parameter("from", between(1, INT_MAX), "Height of the first header to return.", default=1),
            Parameter("count", between(1, HEADERS_MAX), "Maximum number of headers.", default=HEADERS_MAX),
        ],
        errors=[503],
        is_public=True,
    ),
    Route(
        "GET",
        "/v1/light/history",
        light_client_proofs.get_history,
        "getLightHistory",
        "Prove that a block is an ancestor of a final block",
        "Returns the inclusion proof of leaf `height` in the history tree with `size` leaves.",
        parameters=[
            Parameter("height", between(0, INT_MAX), "Height of the ancestor; less than `size`.", default=0),
            Parameter("size", between(1, INT_MAX), "Height of the final block.", is_required=True, example=1),
        ],
        errors=[404, 503],
        is_public=True,
    ),
    Route(
        "GET",
        "/v1/light/consistency",
        light_client_proofs.get_consistency,
        "getLightConsistency",
        "Prove that one history extends another",
        "Returns the consistency proof from the tree with `old` leaves to the tree with `new` leaves. It is empty "
        "if `old` is 0 or equals `new`.",
        parameters=[
            Parameter("old", between(0, INT_MAX), "Height of the earlier block; at most `new`.", default=0),
            Parameter("new", between(1, INT_MAX), "Height of the later, final block.", is_required=True, example=1),
        ],
        errors=[404, 503],
        is_public=True,
    ),
    Route(
        "POST",
        "/v1/light/cosignatures",
        transparency_log.post_cosignatures,
        "postCosignatures",
        "Submit witness cosignatures",
        body=Content(
            str, "A note from `/checkpoint`, with cosignatures of configured witnesses.", media_types=["text/plain"]
        ),
        roles=["transactions"],
        errors=[422, 503],
    ),
    Route(
        "GET",
        "/checkpoint",
        transparency_log.get_checkpoint,
        "getCheckpoint",
        "Get a signed checkpoint (C2SP tlog-checkpoint)",
        parameters=[
            Parameter(
                "newest",
                between(0, 1),
                "Set to 1 to get the latest checkpoint, even if it has not been cosigned yet.",
                default=0,
            )
        ],
        responses=file_response(
            "text/plain", "The origin, height and `history_root`, with signatures and the certificate."
        ),
        errors=[404, 503],
        is_public=True,
    ),
    Route(
        "GET",
        "/tile/{level}/{tile:.+}",
        transparency_log.get_tile,
        "getTile",
        "Get a tile of the history tree (C2SP tlog-tiles)",
        parameters=[
            Parameter(
                "level", text(matching("^([0-7]|entries)$", "0")), "0 to 7, or `entries` for length-prefixed block ids."
            ),
            Parameter(
                "tile",
                text(matching(_TILE, "000.p/1")),
                "The index, e.g. `x001/234`, followed by `.p/WIDTH` for a partial tile.",
            ),
        ],
        responses=file_response(_OCTETS, "The tile. Tiles are immutable."),
        errors=[404, 503],
        is_public=True,
    ),
    Route(
        "GET",
        "/v1/events",
        streamed_responses.get_events,
        "getEvents",
        "Stream live events",
        "Sends `block`, `final`, `dropped` and `fault` events, and a comment every 15 seconds. A client that "
        "falls too far behind is disconnected. With a `Last-Event-ID` header, the stream begins with the `final` "
        "events since that event.",
        responses=file_response("text/event-stream", "Server-Sent Events."),
        errors=[404, 503],
        allows_head=False,
    ),
    Route(
        "GET",
        "/v1/export",
        streamed_responses.get_export,
        "getExport",
        "Export the chain for an audit",
        "At most two exports can run concurrently. Clients that stop reading for ten minutes are disconnected.",
        parameters=[
            Parameter("from", Number, "Height of the first block to export; 0 is treated as 1.", default=1),
            Parameter(
                "to", Number, "Height of the last block, if not 0. Below the final block, there is no finality proof."
            ),
        ],
        responses=file_response(_OCTETS, "Blocks and their transactions, up to the latest final block."),
        errors=[503],
        allows_head=False,
    ),
    Route(
        "GET",
        "/v1/archive/{number}",
        streamed_responses.get_archive,
        "getArchive",
        "Get an archive file",
        "Each file covers 1,024 blocks. Returns 404 until all of them are final.",
        parameters=[
            Parameter(
                "number",
                between(0, 10**streamed_responses.NUMBER_DIGITS_MAX - 1),
                "The archive file number.",
                example=0,
            )
        ],
        responses=file_response(_OCTETS, "A compressed, self-verifying file; see docs/operate/archive.md."),
        errors=[404, 503],
        allows_head=False,
    ),
    Route(
        "GET",
        "/metrics",
        endpoints.get_metrics,
        "getMetrics",
        "Get Prometheus metrics",
        responses=file_response("text/plain", "See docs/reference/metrics.md."),
    ),
    Route(
        "GET",
        "/healthz",
        endpoints.get_health,
        "getHealth",
        "Check the node's health",
        responses={200: Content(Health, "Healthy."), 503: Content(Health, "Unhealthy; see `reason`.")},
    ),
    *probe_routes(endpoints.get_readiness),
)
