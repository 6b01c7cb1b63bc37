"""The requests of a worker to its service, and their responses. Both sides run the same version."""

from collections.abc import Sequence
from typing import Annotated, Final, NamedTuple

import msgspec

from ledgerd.agent.sources.kafka_topic import TopicSettings
from ledgerd.carrier.mediation.router.work_plans import WorkPlan
from ledgerd.cdr.platforms.base import Adapter

PATH: Final = "/worker/1"
VERSION_HEADER: Final = "Ledgerd-Version"
SESSION_HEADER: Final = "Ledgerd-Session"
"""Changes when the service restarts, perhaps from a backup. Workers then continue from its offsets, not their own."""
HEARTBEAT_S: Final = 2.0
SILENT_MS: Final = 15_000
"""A worker or a partition's reader that has not reported for this long counts as absent."""
Offsets = dict[Annotated[int, msgspec.Meta(ge=0)], Annotated[int, msgspec.Meta(ge=0)]]
"""By partition."""


class WorkerSettings(NamedTuple):
    """What a worker reads, and how it prepares the calls."""

    topics: Sequence[tuple[TopicSettings, Adapter]]
    plan: WorkPlan


class Heartbeat(msgspec.Struct, frozen=True, tag=True):
    """Asks for ``News``."""

    plan_version: bytes = b""
    error: str = ""
    is_check: bool = False
    """It comes from a command, and does not show that the worker is running."""


class News(msgspec.Struct, frozen=True):
    """The service's present state."""

    worker: str
    session: str
    now_ms: int
    usual_formats: dict[str, str]
    settings: bytes
    """The serialized ``WorkerSettings``; empty if the worker has them."""


class Cdr(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A document, with the worker's result or the reason why it is invalid."""

    document: bytes
    prepared: bytes
    fault: str
    line: int


class CdrBatch(msgspec.Struct, frozen=True, tag=True):
    """Asks the service to store CDRs durably."""

    watch: str
    cdrs: list[Cdr]


class OffsetReport(msgspec.Struct, frozen=True, tag=True):
    """Says up to which offsets the service has acknowledged all messages, and asks for ``StoredOffsets``."""

    watch: str
    offsets: Offsets
    resets: int = 0
    """As in ``StoredOffsets`` when the reader joined its group. If it differs now, the offsets are ignored."""
    starts: Offsets = {}
    """The brokers no longer have any messages before these, whether or not they were read."""


class StoredOffsets(msgspec.Struct, frozen=True):
    """How far the service has a topic."""

    offsets: Offsets
    reread_from_ms: int | None
    """After a restore, where a partition without an offset starts."""
    resets: int
    """How often in this session the topic was found to be replaced."""


class ScheduleRequest(msgspec.Struct, frozen=True, tag=True):
    """Asks for a rate schedule, as ``PricingCopy.export_schedule`` returns it."""

    name: str


Request = Heartbeat | CdrBatch | OffsetReport | ScheduleRequest
