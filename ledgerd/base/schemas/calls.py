"""Call verification: the requests of SIP proxies, and the responses to them."""

from typing import Annotated, Literal

from msgspec import UNSET, Meta, Struct, UnsetType, field

from ledgerd.base.schemas.numbers import UserLocation, WarningReason
from ledgerd.base.schemas.types import (
    Count,
    MemberName,
    ShortId,
    TimeMs,
    choices,
)

SIP_CODE_MAX = 699
_Caller = Annotated[str, Meta(description="Phone number or SIP URI; empty if withheld.", examples=["+442071838750"])]
_Callee = Annotated[str, Meta(description="Phone number or SIP URI.", examples=["+4930901820"])]
_CallId = Annotated[str, Meta(description="The Call-ID of the INVITE.")]
_Privacy = Annotated[
    str,
    Meta(
        description=(
            "The `Privacy` header. If it contains `id`, `user` or `header`, the caller's number is treated as withheld."
        )
    ),
]
_Identity = Annotated[str, Meta(description="The `Identity` headers of the INVITE (RFC 8224), separated by commas.")]


class AnnounceRequest(Struct, forbid_unknown_fields=True):
    """A request to announce a call to the callee's carrier before it arrives there."""

    caller: _Caller
    callee: _Callee
    call_id: _CallId = ""
    route: str = ""
    """Your name for the trunk or carrier to which the call is sent. It appears in alarms."""
    id: str = ""
    """For a forwarded call, the announcement id of the incoming call."""
    privacy: _Privacy = ""
    identity: _Identity = ""
    locate: bool = False
    """Also return the callee's registered address. This can take up to 300 ms."""
    to: str = ""
    """The URI in the `To` header, if its number differs from the callee's. The signature then covers that number."""
    late: bool = False
    """The call was sent without a response. If the node did get an earlier request for it, the call keeps that id."""


class VerdictRequest(Struct, forbid_unknown_fields=True):
    """A request to verify the caller of an incoming call."""

    caller: _Caller
    callee: _Callee
    call_id: _CallId = ""
    id: str = ""
    """The announcement id from the `X-Call-Announcement` header, if there is one."""
    privacy: _Privacy = ""
    asserted: str = ""
    """The number in `P-Asserted-Identity`, if it differs from the displayed number in `caller`."""
    identity: _Identity = ""


class EventRequest(Struct, forbid_unknown_fields=True):
    """A report that a call rings, was answered or has ended."""

    event: Literal["ringing", "answered", "ended"]
    sip_code: Annotated[int, Meta(ge=0, le=SIP_CODE_MAX)] = 0
    """The final SIP response code of a call that has ended."""
    duration_ms: Annotated[int, Meta(ge=0, lt=2**31)] = 0
    """The time from the answer to the end, as the proxy measured it. If 0, the node uses the times of the reports."""


class CallWarning(Struct, gc=False):
    """A member's warning about the caller's or the callee's number."""

    about: Annotated[str, choices("caller", "callee")]
    member_id: MemberName
    """The member that issued the warning."""
    prefix: str
    reason: WarningReason
    until_ms: TimeMs


class Response(Struct, gc=False):
    """A successful response to a proxy."""


class AnnounceResponse(Response, gc=False):
    """The result of announcing a call."""

    id: ShortId | None
    """The announcement id. Null if the call was not announced."""
    call: ShortId | None
    """The id to use when reporting the call's answer and end to this node. Null for emergency calls."""
    told: MemberName | None
    """The carrier to which the call was announced."""
    why: str
    """The reason why the call was not announced. Empty if it was announced."""
    warnings: list[CallWarning]
    refused: bool
    """Whether the proxy should reject the call."""
    identity: str | UnsetType = UNSET
    """An `Identity` header to add to the INVITE (RFC 8224, RFC 8946), if the node signs calls."""
    user: UserLocation | UnsetType | None = UNSET
    """The callee's registered address. Requires `locate`."""
    own: bool | UnsetType = UNSET
    """Whether this carrier serves the called number. Requires `locate`."""
    date: str | UnsetType = UNSET
    """The `Date` header to send with `identity`."""
    again_ms: int | UnsetType = UNSET
    """Present if the called user may reject the call: report `ringing` after this many milliseconds."""


class VerdictResponse(Response, gc=False):
    """Whether the caller of an incoming call is genuine."""

    verdict: Annotated[str, choices("announced", "altered", "contradicted", "unknown")]
    id: ShortId | None
    """The id of the matching announcement."""
    member_id: MemberName | None = field(name="from")
    """The carrier that announced the call."""
    warnings: list[CallWarning]
    refused: bool
    """Whether the proxy should reject the call."""
    why: str
    """The reason for the verdict, if any."""
    again_ms: Count
    """If non-zero, the verdict is provisional. Repeat the request after this delay, while the phone is ringing."""


class EventResponse(Response, gc=False):
    """The response to a report that a call rings, was answered or has ended."""

    id: ShortId
    refused: bool | UnsetType = UNSET
    """For `ringing`: whether the called user has rejected the call, which the proxy should then cancel."""
    again_ms: int | UnsetType = UNSET
    """For `ringing`: when to report it again, in milliseconds. 0 if the user can no longer reject the call."""


class KeepAliveResponse(Response, gc=False):
    """The response to a proxy's keep-alive request."""

    name: str
    revoked: str | UnsetType = UNSET
    """Revoked phone links, separated by spaces, if there are any."""
