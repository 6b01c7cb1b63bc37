"""Routes that accept records, CDRs and signed transactions."""

from typing import Any, Final

from ledgerd.base.http.routes import Binary, Content, Parameter, Route
from ledgerd.base.schemas.submissions import (
    Cdr,
    RecordCounts,
    RecordIn,
    RecordResult,
    RecordResults,
    SpooledCdrs,
    TransactionResult,
    TransactionResults,
)
from ledgerd.node.api.ingest import endpoints

_ERRORS: Final = (409, 422, 429, 503, 507)
_UNRECORDED: Final = RecordResult | RecordResults | RecordCounts | SpooledCdrs
EXAMPLE_RECORD: Final = {
    "version": 1, "service": "voice", "leg": "originating",
    "party_commitment": "0" * 64, "call_commitment": "7b1f8a4e0f5f4c0f9d6d4c1b2a39e8d7",
    "setup_ms": 1_795_231_127_000, "answer_ms": 1_795_231_128_494, "end_ms": 1_795_231_189_000,
    "sip_code": 200, "q850_cause": 16, "released_by": "caller", "codec": 0,
    "packets_sent": 0, "packets_received": 0, "octets_sent": 0, "octets_received": 0,
    "quality": None, "levels": None, "energy": None,
}  # fmt: skip
_EXAMPLE_CDR: Final = {
    "call_id": "a84b4c76e66710@192.0.2.7",
    "from_tag": "1928301774",
    "start_time": "1795231128.494",
    "end_time": "1795231189.000",
    "sip_code": "200",
}


def stored_responses(kind: Any) -> dict[int, Content]:
    """Return the responses to a submission."""
    return {
        200: Content(kind, "All items were already stored."),
        201: Content(kind, "Stored on disk; at least one item is new."),
    }


ROUTES: Final = (
    Route(
        "POST",
        "/v1/records",
        endpoints.post_records,
        "postRecords",
        "Submit records",
        (
            "Accepts one record, or an array of up to 64 MiB. The request succeeds only if every record is "
            "stored. Otherwise, the valid records are still stored, and the error response lists the "
            "rejected ones."
        ),
        body=Content(RecordIn | list[RecordIn], example={"record": EXAMPLE_RECORD}),
        responses=stored_responses(RecordResult | RecordResults | RecordCounts),
        roles=["cdr"],
        errors=_ERRORS,
    ),
    Route(
        "POST",
        "/v1/ingest/kamailio",
        endpoints.post_kamailio,
        "postKamailio",
        "Submit Kamailio CDRs",
        (
            "Accepts one CDR, or an array of up to 64 MiB. A resubmitted CDR is reported as `already stored`. With the "
            "header `Prefer: respond-async`, it answers like `/v1/ingest/{source}`."
        ),
        body=Content(Cdr | list[Cdr], example=_EXAMPLE_CDR),
        responses=stored_responses(RecordResult | RecordResults | RecordCounts)
        | {202: Content(_UNRECORDED, "Stored on disk, but not recorded on this chain yet.")},
        roles=["cdr"],
        errors=[404, *_ERRORS],
    ),
    Route(
        "POST",
        "/v1/ingest/{source}",
        endpoints.post_cdrs,
        "postCdrs",
        "Submit the CDRs of any platform",
        (
            "Accepts up to 64 MiB in the platform's own format, into the spool. A CDR that cannot be recorded becomes "
            "a dead letter. The token may also be sent as the password of `Basic` authentication."
        ),
        parameters=[
            Parameter("source", str, "A platform, or the name of a mapping.", example="freeswitch"),
            Parameter("uuid", str, "Ignored. FreeSWITCH adds it."),
        ],
        body=Content(Binary, media_types=["*/*"]),
        responses={202: Content(SpooledCdrs, "All CDRs are on disk.")},
        roles=["cdr"],
        errors=[404, 422, 503, 507],
    ),
    Route(
        "POST",
        "/v1/transactions",
        endpoints.post_transactions,
        "postTransactions",
        "Submit signed transactions",
        "One canonically encoded transaction, or a MessagePack array of up to 1,024 byte strings and 16 MiB.",
        body=Content(Binary, media_types=["application/msgpack"]),
        responses=stored_responses(TransactionResult | TransactionResults),
        roles=["transactions"],
        errors=_ERRORS,
    ),
)
