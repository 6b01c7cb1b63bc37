"""Call verification: the requests of SIP proxies, and the responses to them."""

from __future__ import annotations

from typing import Annotated, Literal

from msgspec import UNSET, Meta, Struct, UnsetType, field

from ledgerd.schemas.numbers import UserLocation, WarningReason
from ledgerd.schemas.types import (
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
    Meta(description="The `Privacy` header. With `id`, `user` or `header`, the caller's number counts as withheld."),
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
    """For a forwarded call: the announcement id with which it arrived."""
    privacy: _Privacy = ""
    identity: _Identity = ""
    locate: bool = False
    """Also return where the callee is registered. This can take 300 ms."""
    to: str = ""
    """The URI in the `To` header, if its number is not the callee's. The signature then names that number."""


class VerdictRequest(Struct, forbid_unknown_fields=True):
    """A request to verify the caller of an incoming call."""

    caller: _Caller
    callee: _Callee
    call_id: _CallId = ""
    id: str = ""
    """The announcement id from the `X-Call-Announcement` header, if there is one."""
    privacy: _Privacy = ""
    asserted: str = ""
    """The number in `P-Asserted-Identity`, if it differs from the displayed one in `caller`."""
    identity: _Identity = ""


class EventRequest(Struct, forbid_unknown_fields=True):
    """A report that a call was answered or has ended."""

    event: Literal["answered", "ended"]
    sip_code: Annotated[int, Meta(ge=0, le=SIP_CODE_MAX)] = 0
    """The final SIP response code of a call that has ended."""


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
    """The id with which to report the call's answer and end to this node. Null for emergency calls."""
    told: MemberName | None
    """The carrier to which the call was announced."""
    why: str
    """Why the call was not announced; otherwise empty."""
    warnings: list[CallWarning]
    refused: bool
    """Whether the proxy should reject the call."""
    identity: str | UnsetType = UNSET
    """An `Identity` header to add to the INVITE (RFC 8224, RFC 8946), if the node signs calls."""
    user: UserLocation | UnsetType | None = UNSET
    """With `locate`: where the callee is registered."""
    own: bool | UnsetType = UNSET
    """With `locate`: whether this carrier serves the called number."""
    date: str | UnsetType = UNSET
    """The `Date` header to send with `identity`."""


class VerdictResponse(Response, gc=False):
    """Whether the caller of an incoming call is genuine."""

    verdict: Annotated[str, choices("announced", "altered", "contradicted", "unknown")]
    id: ShortId | None
    """Id of the matching announcement."""
    member_id: MemberName | None = field(name="from")
    """The carrier that announced the call."""
    warnings: list[CallWarning]
    refused: bool
    """Whether the proxy should reject the call."""
    why: str
    """The reason for the verdict, if it needs one."""
    again_ms: Count
    """If not 0, the verdict may change: repeat the request after this delay, while the phone rings."""


class EventResponse(Response, gc=False):
    """Confirms the report of a call's answer or end."""

    id: ShortId


class KeepAliveResponse(Response, gc=False):
    """Confirms the keep-alive request of a proxy."""

    name: str
    revoked: str | UnsetType = UNSET
    """Revoked phone links, separated by spaces, if there are any."""
