"""Submitted records, the results of submissions, and problem documents."""

from typing import Annotated, Literal

from msgspec import UNSET, Meta, Struct, UnsetType

from ledger.cdr import CallRecord
from ledgerd.base.schemas.types import (
    Count,
    Id,
    JsonObject,
    MemberName,
    Readable,
    choices,
)

_SECONDS = {
    "type": "string",
    "pattern": r"^(9[5-9][0-9]{7}|[1-3][0-9]{9}|40[0-9]{8})(\.[0-9]{1,9})?$",
    "description": "Seconds since 1970.",
}
_NON_EMPTY = {"type": "string", "minLength": 1}
Cdr = Annotated[
    dict[str, str],
    Meta(
        title="Cdr",
        description=(
            "A CDR as written by Kamailio's acc_json module. All values are strings; docs/reference/cdr-fields.md "
            "lists the optional fields."
        ),
        extra_json_schema={
            "properties": {"call_id": _NON_EMPTY, "from_tag": _NON_EMPTY, "start_time": _SECONDS, "end_time": _SECONDS},
            "required": ["call_id", "from_tag", "start_time", "end_time"],
        },
    ),
]
ErrorStatus = Annotated[int, Meta(ge=400, le=599)]
Outcome = Annotated[str, choices("stored", "already stored")]


class PrivateField(Struct):
    """A private field, with the salt of its Merkle leaf."""

    salt: Id
    value: str


class PrivatePart(Struct):
    """All private fields of a record. A field without a value is an empty string, and still has a salt."""

    caller: PrivateField
    callee: PrivateField
    call_id: PrivateField
    from_tag: PrivateField
    to_tag: PrivateField
    addresses: PrivateField
    raw: PrivateField


class RecordRoute(Struct, forbid_unknown_fields=True):
    """How a call passed between this member and a partner."""

    partner: MemberName
    direction: Literal["incoming", "outgoing"]
    trunk: Annotated[str, Meta(max_length=200)] = ""
    product: Annotated[str, Meta(pattern=r"^[a-z0-9-]*$", max_length=32)] = ""


class RecordIn(Struct):
    """A record to be signed by this node's member."""

    record: Annotated[JsonObject, Readable(CallRecord)]
    private: PrivatePart | None = None
    """The fields that `party_commitment` commits to. They are stored only in this node's vault."""
    route: RecordRoute | None = None
    """For a record with a partner reference. Without it, the trunks decide when the call is first settled."""


class HintPart(Struct, frozen=True, omit_defaults=True):
    """A part of a hint: either words, or a field of the request."""

    text: str = ""
    field: str = ""
    value: str = ""
    """The value that the hint suggests for the field."""


class ProblemDetails(Struct, kw_only=True, omit_defaults=True):
    """The description of an error."""

    type: str
    """`urn:ledgerd:problem:` followed by the error code."""
    title: str
    status: ErrorStatus
    detail: str
    """The complete error message."""
    rule: str = ""
    """The rule that the record violates."""
    field: str = ""
    """Path of the offending field."""
    expected: str = ""
    actual: str = ""
    hint: str = ""
    """How to fix the problem."""
    reason: Literal["", "invalid", "required", "conflict"] = ""
    """If `field` is one that the user sets: its value is invalid, is missing, or conflicts with other data."""
    summary: str = ""
    """With `reason` or `hint_parts`: the error message without the field and the hint."""
    hint_parts: list[HintPart] | UnsetType = UNSET
    """If the hint names fields or commands: the hint for a form, with its fields apart and without the commands."""


class Refusal(ProblemDetails):
    """An item that was rejected, with the reason."""

    entry: Annotated[int, Meta(ge=1)]
    """Position of the item in the request, starting at 1."""
    line: Count = 0
    """Line of the request body on which the item starts."""


class Problem(ProblemDetails, kw_only=True):
    """An error response (RFC 9457)."""

    fault_id: str = ""
    """For internal errors, the id under which the details are logged."""
    kept: Count | UnsetType = UNSET
    """For a batch, the number of items stored."""
    refused_count: Count | UnsetType = UNSET
    """For a batch, the number of items rejected."""
    refused: list[Refusal] | UnsetType = UNSET
    """The first 1,000 rejected items."""
    results: list[RecordResult | TransactionResult | Refused] | UnsetType = UNSET
    """For a batch of up to 1,000 items, the result of each item."""


class Refused(Struct):
    """The result for an item that was rejected."""

    status: ErrorStatus
    outcome: Literal["refused"]
    problem: Problem


class RecordResult(Struct):
    """A record that is stored on disk, or a failed attempt that needs none."""

    status: Literal[200, 201, 202]
    outcome: Annotated[str, choices("stored", "already stored", "skipped")]
    record_key: Annotated[str, Meta(pattern="^([0-9a-f]{32})?$")]
    """Empty if it is `skipped`, like `tx_id` and `url`."""
    tx_id: Annotated[str, Meta(pattern="^([0-9a-f]{64})?$")]
    """Empty with status 202: `ledgerd serve` has stored the CDR, and `warnings` says why this chain has no record."""
    index: Count
    """Position of the record in the transaction."""
    url: str
    warnings: list[str]
    """Parts of the CDR that were ignored, with the reasons."""


class RecordResults(Struct):
    """The results of a batch in which every record was stored."""

    results: list[RecordResult]


class RecordCounts(Struct):
    """The result of a batch of more than 1,000 records, all of which were stored."""

    kept: Count
    """Number of records stored."""
    refused_count: Count
    refused: list[Refusal]


class SpooledCdrs(Struct):
    """CDRs that are in the spool. One CDR has `status` and `outcome`, an array `results`, and a long one `kept`."""

    status: Literal[202] | UnsetType = UNSET
    outcome: Literal["spooled"] | UnsetType = UNSET
    results: list[JsonObject] | UnsetType = UNSET
    kept: Count | UnsetType = UNSET
    """Number of CDRs stored."""
    refused_count: Count | UnsetType = UNSET
    refused: list[JsonObject] | UnsetType = UNSET
    left_out: Count | UnsetType = UNSET
    """Number of rows that are not calls, such as totals."""
    warnings: list[JsonObject] | UnsetType = UNSET
    """What is probably wrong with stored CDRs, each with its `entry` and `detail`."""


class TransactionResult(Struct):
    """A transaction that is stored on disk."""

    status: Literal[200, 201]
    outcome: Outcome
    tx_id: Id
    url: str


class TransactionResults(Struct):
    """The results of a batch in which every transaction was stored."""

    results: list[TransactionResult]
