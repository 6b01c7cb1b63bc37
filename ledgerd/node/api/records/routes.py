"""Routes that search, export and total the final records."""

from typing import Final, Literal

from ledger.cdr import AudioBand, Leg, MosKind, QualityMethod, Service
from ledger.models.tables import CODECS
from ledger.streaming_session import StreamMethod
from ledgerd.base.http.routes import Content, Parameter, Route, between, file_response, text
from ledgerd.base.schemas.records import CountedTwice, FindRequest, FollowedRecords, OwnFieldsRequest, RecordPage
from ledgerd.base.schemas.types import MemberName, Moment, choices, matching
from ledgerd.node.api.parameters import TX_ID
from ledgerd.node.api.records import (
    call_destinations,
    counted_records,
    downloads,
    figures,
    following,
    own_fields,
    private_search,
    record_endpoints,
)
from ledgerd.node.api.records.search_pages import ORDERS, RECORDS_DEFAULT, RECORDS_MAX
from ledgerd.records.vault.call_destinations import AllPartiesQuery, DestinationQuery, PartiesQuery

_Decimal = text(matching(r"^[0-9]{1,9}(\.[0-9]{1,9})?$"))
_Height = between(0, 10**record_endpoints.HEIGHT_DIGITS_MAX - 1)
_MOS_METHODS: Final = dict.fromkeys(method.name.lower() for method in (*QualityMethod, *StreamMethod))
_GROUPING: Final = f"({'|'.join(figures.GROUPINGS)})"
_FILTERS: Final = (
    Parameter("carrier", MemberName, "The member that recorded the call."),
    Parameter("from", Moment, "Only calls set up at or after this time.", example="2026-11-21"),
    Parameter("until", Moment, "Only calls set up before this time.", example="2026-11-21T18:30:00Z"),
    Parameter("service", Service, "The type of call."),
    Parameter("leg", Leg, "The call leg that the carrier handled."),
    Parameter("sip", text(matching("^[1-6]([0-9]{2}|xx)$")), "The final SIP response code, e.g. `486` or `4xx`."),
    Parameter("zone", text(matching("^[A-Z]{2}(-[A-Z0-9]{1,3})?$")), "The grid zone, e.g. `GB` or `US-CA`."),
    Parameter(
        "codec",
        text(choices(*dict.fromkeys(codec.name for codec in CODECS.values()))),
        "The codec. Matches all packet times and loss concealment variants.",
    ),
    Parameter("mos_method", text(choices(*_MOS_METHODS, "none")), "The MOS method; `none` for records without a MOS."),
    Parameter("mos_kind", MosKind, "The kind of MOS, e.g. `cq` for conversational or `lq` for listening quality."),
    Parameter("mos_band", AudioBand, "The audio band of the MOS."),
    *(
        Parameter(f"{name}_{side}", _Decimal, f"Only calls whose {quantity} is {side} this value.")
        for name, quantity in (("mos", "MOS"), ("talk", "duration in seconds"), ("energy", "energy in watt-hours"))
        for side in ("above", "below")
    ),
    Parameter(
        "counts", Literal["yes", "no", "any"], "`yes` excludes duplicates; `no` returns only duplicates.", default="yes"
    ),
)

ROUTES: Final = (
    Route(
        "GET",
        "/v1/records",
        record_endpoints.get_records,
        "findRecords",
        "Search final records",
        (
            "Returns records that match all filters. All pages of a search reflect the chain at the time of "
            "the first request."
        ),
        parameters=[
            *_FILTERS,
            Parameter(
                "order",
                text(choices(*ORDERS)),
                "Sort order: by setup time, or lowest MOS first. `worst` omits calls without a MOS.",
                default="newest",
            ),
            Parameter("limit", between(1, RECORDS_MAX), "Records per page.", default=RECORDS_DEFAULT),
            Parameter(
                "page",
                text(matching("^[A-Za-z0-9_-]{1,200}$")),
                "The `next_page` value from the previous response. The filters and sort order must not change.",
            ),
        ],
        responses={200: Content(RecordPage)},
        errors=[503],
    ),
    Route(
        "GET",
        "/v1/records/follow",
        following.get_following,
        "followRecords",
        "Follow the final records that count, in chain order",
        "Repeat the request with the `cursor` of each response. A node that lacks the next block answers 404.",
        parameters=[
            Parameter(
                "after",
                text(matching(following.AFTER_PATTERN, "0")),
                "The cursor of a record or page, the height of a block, or `now`.",
                default="0",
            ),
            Parameter(
                "block",
                text(matching(following.BLOCK_PATTERN, "")),
                "The `block` that came with the cursor. If the chain has another one there, the answer is 404.",
            ),
            Parameter("wait_s", between(0, following.WAIT_S_MAX), "How long to wait for the next block.", default=0),
        ],
        responses={200: Content(FollowedRecords)},
        errors=[404, 503],
    ),
    Route(
        "GET",
        "/v1/records/counted-twice",
        counted_records.get_counted_twice,
        "findCallsCountedTwice",
        "Find the calls of this node's member that count twice",
        (
            "Compares the keys of the latest million records that the chain would still accept, if their setups are "
            "within an hour of each other. In a carrier's service, which finds duplicates itself, the list is empty."
        ),
        responses={200: Content(CountedTwice)},
        errors=[503],
    ),
    Route(
        "GET",
        "/v1/records/export",
        record_endpoints.get_export,
        "exportRecords",
        "Export final records as Parquet",
        (
            "Records are exported in chain order, in parts that contain whole blocks. `ledgerctl export` "
            "downloads and merges the parts."
        ),
        parameters=[
            *_FILTERS,
            Parameter("after", _Height, "Height of the last block of the previous part."),
            Parameter("to_height", _Height, "Last block of the export. Defaults to the latest final block."),
        ],
        responses=file_response(
            record_endpoints.PARQUET,
            (
                "One part of the export. Its metadata contains `chain_id`, `height` (the part's last block), "
                "`to_height`, and the progress in `records` and `all_records`. Request further parts until "
                "`height` equals `to_height`."
            ),
        ),
        errors=[503],
    ),
    Route(
        "GET",
        "/v1/records/calls.csv",
        downloads.get_csv,
        "downloadCsv",
        "Download final records as CSV",
        (
            "Text that starts with `=`, `+`, `-` or `@` is prefixed with an apostrophe. If the download is "
            "interrupted, the file is incomplete."
        ),
        parameters=_FILTERS,
        responses=file_response("text/csv", "All matching records, in chain order."),
        errors=[503],
    ),
    Route(
        "GET",
        "/v1/records/calls.jsonl",
        downloads.get_jsonl,
        "downloadJsonLines",
        "Download final records as JSON Lines",
        "If the download is interrupted, the file is incomplete.",
        parameters=_FILTERS,
        responses=file_response("application/jsonl", "All matching records, in chain order."),
        errors=[503],
    ),
    Route(
        "GET",
        "/v1/records/figures",
        figures.get_figures,
        "getFigures",
        "Get totals of final records",
        parameters=[
            *_FILTERS,
            Parameter(
                "by",
                text(matching(f"^{_GROUPING}(,{_GROUPING})*$", "carrier,day")),
                "Groupings, separated by commas. `route` groups by carrier and leg.",
            ),
        ],
        errors=[503],
    ),
    Route(
        "GET",
        "/v1/transactions/{tx_id}/conflicts",
        counted_records.get_conflicts,
        "getConflicts",
        "List the duplicates in a transaction that contradict the records that count",
        "The list is empty until the transaction is `final` or `void`.",
        parameters=[TX_ID],
        errors=[404, 503],
    ),
    Route(
        "POST",
        "/v1/records/find",
        private_search.post_find,
        "findOwnRecords",
        "Find your own records by number or Call-ID",
        (
            "Searches the calls that were submitted to this node. A search by `call_id` alone covers at most "
            "10,000 calls per request. To continue, pass the returned `looked_back_to_ms` as `until`. "
            "With a filter in the query, only final records are returned."
        ),
        parameters=[each for each in _FILTERS if each.name not in {"from", "until"}],
        body=Content(FindRequest, example={"number": "+44 20 7183 8750", "from": "2026-11-01"}),
        roles=["private"],
        errors=[503],
    ),
    Route(
        "POST",
        "/v1/records/private",
        own_fields.post_own_fields,
        "getOwnFields",
        "Get the private fields of your own records",
        "`ledgerctl export --private` adds them to its file.",
        body=Content(OwnFieldsRequest, example={"records": []}),
        roles=["private"],
        errors=[404, 503],
    ),
    Route(
        "POST",
        "/v1/records/called",
        call_destinations.post_called,
        "findDestinations",
        "Get the routes and the first digits of your own calls with a partner",
        "The settlement service prices calls by them. A call that this node does not have is null.",
        body=Content(
            DestinationQuery, example={"member_id": "beta", "calls": [], "digits": 4, "from_ms": 0, "until_ms": 0}
        ),
        roles=["private"],
        errors=[404, 503],
    ),
    Route(
        "POST",
        "/v1/records/parties",
        call_destinations.post_parties,
        "findParties",
        "Get the numbers and the Call-ID of one of your own calls",
        "The result is null if this node does not have the call.",
        body=Content(PartiesQuery, example={"record_key": "0" * 32}),
        roles=["private"],
        errors=[404, 503],
    ),
    Route(
        "POST",
        "/v1/records/numbers",
        call_destinations.post_numbers,
        "findNumbers",
        "Get the numbers and Call-IDs of your own calls with a partner",
        "The called numbers are as they are rated. A call that this node does not have is null.",
        body=Content(AllPartiesQuery, example={"member_id": "beta", "record_keys": ["0" * 32]}),
        roles=["private"],
        errors=[404, 503],
    ),
)
