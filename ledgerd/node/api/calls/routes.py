"""Routes for call verification, routing, number ranges and users' registrations."""

from typing import Annotated, Any, Final

from msgspec import Meta

from ledger.models.tables import CODECS
from ledgerd.base.http.messages import FORM_TYPE
from ledgerd.base.http.routes import JSON, Content, Parameter, Route, between, file_response, parameters_of, text
from ledgerd.base.schemas import calls, numbers
from ledgerd.base.schemas.submissions import RecordResult
from ledgerd.base.schemas.types import choices, matching
from ledgerd.call_verification.interconnection_ranking import HALF
from ledgerd.node.api.calls import call_endpoints, number_ranges, routing, user_endpoints
from ledgerd.node.api.ingest.routes import EXAMPLE_RECORD, stored_responses
from ledgerd.node.api.parameters import MEMBER_FILTER, count_parameter
from ledgerd.records.energy.carbon_routing import CALL_DURATION_S, CODEC_DEFAULT

_Digits = text(matching(r"^(\+|00)?[1-9][-0-9 ().]{0,14}$", "+44 20 7183"))
_POP: Final = (
    r"^[A-Za-z0-9][A-Za-z0-9._-]{0,63}=[A-Z]{2}(-[A-Z0-9]{1,3})?"
    r"(,(1(\.[0-9]{1,3})?|2(\.[0-9]{1,3})?|3(\.0{1,3})?)?(,(sips?:[A-Za-z0-9._~;:=\[\]-]{1,200})?)?)?$"
)
_Pops = Annotated[list[Annotated[str, matching(_POP)]], Meta(min_length=1, max_length=1_000)]
_FIXED_RATE_CODECS: Final = sorted({row.name for row in CODECS.values() if row.packet_us and row.payload_octets})
_CALL_ID: Final = Parameter(
    "id",
    text(matching("^[0-9a-fA-F]{32}$", "9f86d081884c7d659a2feaa0c55ad015")),
    "The `call` field of the announcement response, or the `id` field of the verdict.",
)
_EXAMPLE_CALL: Final = {"caller": "+442071838750", "callee": "+4930901820", "call_id": "a84b4c76e66710@192.0.2.7"}
_EXAMPLE_SIGNED: Final = {"id": "9f86d081884c7d659a2feaa0c55ad015", "signature": "5e" * 64}
_ANNOUNCEMENT: Final = Content(calls.AnnounceRequest, media_types=[JSON, FORM_TYPE], example=_EXAMPLE_CALL)
_GET_WARNING: Final = (
    "For proxies that cannot send POST requests. Note that the phone numbers appear in the URL, which many "
    "programs log."
)


def _proxy_route(
    method: str, path: str, operation_id: str, summary: str, description: str, *, response: type, **options: Any
) -> Route:
    """Return a route that the call service answers."""
    errors = [404, 503] if "{id}" in path else [503]
    options |= {"responses": {200: Content(response)}, "roles": [call_endpoints.ROLE], "errors": errors}
    return Route(method, path, call_endpoints.forward, operation_id, summary, description, allows_head=False, **options)


ROUTES: Final = (
    _proxy_route(
        "POST",
        "/v1/calls",
        "announceCall",
        "Announce a call to the callee's carrier",
        (
            "Called by the caller's proxy before it sends the INVITE. The node responds without waiting for "
            "the other carrier."
        ),
        body=_ANNOUNCEMENT,
        response=calls.AnnounceResponse,
    ),
    _proxy_route(
        "GET",
        "/v1/calls/announce",
        "announceCallByGet",
        "Announce a call with GET",
        _GET_WARNING,
        parameters=parameters_of(calls.AnnounceRequest, call_endpoints.QUERY_FIELDS["announce"]),
        response=calls.AnnounceResponse,
    ),
    _proxy_route(
        "POST",
        "/v1/calls/announce",
        "announceCallByName",
        "Announce a call",
        "An alias of `POST /v1/calls`.",
        body=_ANNOUNCEMENT,
        response=calls.AnnounceResponse,
    ),
    _proxy_route(
        "GET",
        "/v1/calls/verdict",
        "getVerdict",
        "Verify an incoming call with GET",
        _GET_WARNING,
        parameters=parameters_of(calls.VerdictRequest, call_endpoints.QUERY_FIELDS["verdict"]),
        response=calls.VerdictResponse,
    ),
    _proxy_route(
        "POST",
        "/v1/calls/verdict",
        "postVerdict",
        "Verify an incoming call",
        (
            "Called by the callee's proxy. The caller's carrier is notified that the call has arrived. The "
            "node waits up to 30 ms for an announcement that may still be in transit."
        ),
        body=Content(calls.VerdictRequest, media_types=[JSON, FORM_TYPE], example=_EXAMPLE_CALL),
        response=calls.VerdictResponse,
    ),
    Route(
        "GET",
        "/v1/calls/alarms",
        call_endpoints.get_alarms,
        "getCallAlarms",
        "List the latest call alarms",
        parameters=[count_parameter(call_endpoints.ALARMS_MAX)],
        roles=["private"],
        errors=[503],
    ),
    _proxy_route(
        "GET",
        "/v1/calls/proxies/{name}",
        "tellOfProxy",
        "Send a proxy's keep-alive",
        (
            "Each proxy should send a keep-alive every second. If a known proxy stops sending them, "
            "other carriers do not treat unannounced calls from this carrier's numbers as forged."
        ),
        parameters=[
            Parameter("name", text(matching("^[A-Za-z0-9._-]{1,64}$", "proxy-1")), "A unique name for the proxy.")
        ],
        response=calls.KeepAliveResponse,
    ),
    _proxy_route(
        "POST",
        "/v1/calls/{id}",
        "tellOfCall",
        "Report that a call rings, was answered or has ended",
        "Called by the proxies of both carriers. Report `ringing` only if the announcement returned `again_ms`.",
        parameters=[_CALL_ID],
        body=Content(calls.EventRequest, media_types=[JSON, FORM_TYPE], example={"event": "ended", "sip_code": 200}),
        response=calls.EventResponse,
    ),
    _proxy_route(
        "GET",
        "/v1/calls/{id}/answered",
        "tellOfAnswer",
        "Report that a call was answered",
        "For proxies that cannot send POST requests.",
        parameters=[_CALL_ID],
        response=calls.EventResponse,
    ),
    _proxy_route(
        "GET",
        "/v1/calls/{id}/ended",
        "tellOfEnd",
        "Report that a call has ended",
        "For proxies that cannot send POST requests.",
        parameters=[_CALL_ID, *parameters_of(calls.EventRequest, call_endpoints.QUERY_FIELDS["ended"])],
        response=calls.EventResponse,
    ),
    Route(
        "GET",
        "/v1/route",
        routing.get_route,
        "getRoute",
        "Find a route for a call",
        (
            "Returns the carrier that serves the number, the user's registered address, and the carrier's "
            "points of interconnection ranked by emissions and quality."
        ),
        parameters=[
            Parameter("callee", str, "Phone number or SIP URI.", is_required=True, example="+4930901820"),
            Parameter(
                "carbon",
                between(0, 100),
                "Weight of emissions in the ranking, as a percentage. The remaining weight is given to quality.",
                default=HALF,
            ),
        ],
        roles=["calls"],
        errors=[503],
    ),
    Route(
        "POST",
        "/v1/registrations",
        routing.post_registration,
        "registerUser",
        "Register a user's address",
        (
            "Called by the carrier that serves the number. A registration is valid for at most an hour and "
            "is not stored on the chain."
        ),
        body=Content(numbers.RegistrationRequest, example={"number": "+442071838750", "address": "sip:anna@192.0.2.7"}),
        roles=["registrations"],
        errors=[503],
    ),
    Route(
        "POST",
        "/v1/registrations/own",
        routing.post_own_registration,
        "registerOneself",
        "Register with the user's own key",
        (
            "Requires a number certificate for the key, issued by the carrier that serves the number. Any "
            "member's node accepts the registration."
        ),
        body=Content(numbers.SignedRegistrationRequest),
        errors=[422, 503],
        is_public=True,
    ),
    Route(
        "GET",
        "/v1/registrations/own/challenge",
        user_endpoints.get_challenge,
        "getChallenge",
        "Get a challenge to sign",
        "A challenge is valid for 30 seconds, and can be used only once and only on this node.",
        errors=[503],
        is_public=True,
    ),
    Route(
        "POST",
        "/v1/registrations/own/calls",
        user_endpoints.post_subscription,
        "listenToCalls",
        "Stream call events for a user's number",
        "Sends `call`, `placed`, `arrived`, `ended`, `moved` and `replaced` events until the registration expires, "
        "and a comment every 15 seconds. With `states`, `snapshot` and `state` replace the first four.",
        body=Content(
            numbers.SubscriptionRequest,
            example={"number": "+442071838750", "challenge": "c4" * 32, "signature": "5e" * 64},
        ),
        responses=file_response("text/event-stream", "Server-Sent Events."),
        errors=[403, 422, 503],
        is_public=True,
    ),
    Route(
        "POST",
        "/v1/registrations/own/answer",
        user_endpoints.post_decision,
        "answerCall",
        "Accept or reject a call",
        "Only the first decision is applied. It is included in subsequent verdicts for the call.",
        body=Content(numbers.UserDecisionRequest, example={**_EXAMPLE_SIGNED, "refused": True}),
        errors=[403, 404, 422, 503],
        is_public=True,
    ),
    Route(
        "POST",
        "/v1/registrations/own/record",
        user_endpoints.post_own_record,
        "recordOwnHalf",
        "Submit a user's own record of a call",
        "Each party can submit one record, within an hour of the call's end. `leg` is `originating` for the "
        "caller and `terminating` for the callee.",
        body=Content(
            numbers.OwnRecordRequest, example={**_EXAMPLE_SIGNED, "record": EXAMPLE_RECORD | {"leg": "terminating"}}
        ),
        responses=stored_responses(RecordResult),
        errors=[403, 404, 409, 422, 503, 507],
        is_public=True,
    ),
    Route(
        "GET",
        "/v1/numbers",
        number_ranges.get_numbers,
        "getNumbers",
        "List number ranges",
        parameters=[
            MEMBER_FILTER,
            Parameter("under", _Digits, "Only ranges that start with these digits, including the country code."),
            Parameter("after", numbers.Prefix, "The last prefix of the previous page."),
            count_parameter(number_ranges.COUNT_MAX),
        ],
    ),
    Route(
        "GET",
        "/v1/numbers/wishes",
        number_ranges.get_range_requests,
        "getNumberWishes",
        "List open requests to assign number ranges",
    ),
    Route(
        "GET",
        "/v1/numbers/points",
        number_ranges.get_points_of_all_members,
        "getInterconnections",
        "List points of interconnection",
    ),
    Route(
        "GET",
        "/v1/numbers/warnings",
        number_ranges.get_warnings,
        "getNumberWarnings",
        "List warnings about numbers",
    ),
    Route(
        "GET",
        "/v1/numbers/{number}",
        number_ranges.get_number,
        "getNumber",
        "Look up a phone number",
        parameters=[
            Parameter(
                "number", _Digits, "The phone number, including its country code. The first ten digits are sufficient."
            )
        ],
    ),
    Route(
        "GET",
        "/v1/energy/pops",
        routing.get_pop_ranking,
        "getEnergyPops",
        "Rank points of presence by emissions per call",
        parameters=[
            Parameter(
                "pop",
                _Pops,
                "A site, as `NAME=ZONE[,PUE[,SIP-URI]]`. Repeat the parameter for each site.",
                is_required=True,
                example=["london=GB,1.3", "oslo=NO"],
            ),
            Parameter(
                "server_mw",
                between(1, 100_000_000),
                "Server power per call, in milliwatts.",
                is_required=True,
                example=45,
            ),
            Parameter("duration_s", between(1, 86_400), "Duration of the call.", default=CALL_DURATION_S),
            Parameter(
                "codec", text(choices(*_FIXED_RATE_CODECS)), "The codec name (case-insensitive).", default=CODEC_DEFAULT
            ),
        ],
    ),
)
