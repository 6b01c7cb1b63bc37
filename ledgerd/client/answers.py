"""The types of a node's answers.

Source: docs/develop/api.md; a node's /openapi.json describes all of them.
"""

from typing import Any, NotRequired, TypedDict

from ledgerd.client.outcome import State


class RecordStatus(TypedDict):
    """The status of a record, and its block."""

    state: State
    height: int | None
    block_id: str | None


class RecordAnswer(TypedDict):
    """A record with its status, as a node returns it."""

    tx_id: str
    index: int
    member_id: str
    record_key: str
    promise: RecordStatus
    record: dict[str, Any]
    """The fields of CallRecord."""
    flags: list[dict[str, Any]]
    """Suspicious values in the record; docs/spec/rules.md, "Flags", has all kinds."""
    written_flags: list[str]
    """Names of the rules written by members that mark this record."""
    private: NotRequired[dict[str, Any] | None]
    """Private fields by name. Returned only by the carrier that created the record, and only with the private role."""
