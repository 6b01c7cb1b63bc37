"""The response to ``GET /v1/chains``: the state of a carrier's service.

Source: docs/operate/service.md, "The API".
"""

from typing import Literal

import msgspec

from ledgerd.base.runtime.disk_usage import DiskUsage
from ledgerd.base.runtime.failed_jobs import FailedJob


class ChainStatus(msgspec.Struct, kw_only=True):
    """The state of one chain. The fields from ``sync`` on are set only while it is running."""

    name: str
    kind: str
    """``private``, ``shared`` or ``own``. An account on an ``own`` chain is based on your records alone."""
    partners: list[str]
    state: str
    """``starting``, ``running``, ``failed`` or ``closed``."""
    view_of: str = ""
    """For a partner without ledgerd, the name of the carrier's chain, of which this is that partner's view."""
    title: str = ""
    """The name that you have given such a partner, if any."""
    is_archived: bool = False
    chain_id: str = ""
    error: str = ""
    settlement_error: str = ""
    failed_jobs: tuple[FailedJob, ...] = ()
    """The background jobs of its settlement whose last attempt failed."""
    agreements: list[str] = []
    """The partners with whom there is, or was, an agreement."""
    handover_ms: int | None = None
    """For an ``own`` chain, from when its partner's calls belong on a chain with that partner."""
    sync: str = ""
    peers: int = 0
    final_height: int = 0
    final_age_ms: int = 0
    backlog: int = 0
    dead_letters: int = 0
    awaits_admission: bool = False
    missing_link_keys: list[str] = []
    """The partners whose calls are held because the link keys of the latest agreement were lost."""
    partner_absence: Literal["", "closed", "not running"] = ""
    """Why the partner's service refuses connections to a private chain, in its own words."""
    has_second_node: bool = False
    """Whether another process connects to the peers with the same node key."""


class WaitingStatus(msgspec.Struct, frozen=True):
    """The calls that wait for a partner."""

    calls: int
    oldest_age_ms: int
    reason: str
    """``no chain``, ``not running``, ``no agreement``, ``catching up`` or ``no link keys``."""
    window_left_ms: int
    """The time until the oldest leaves the record window of the partner's chain; negative afterwards."""


class ServiceTask(msgspec.Struct, frozen=True):
    """Something about the service itself that a person must fix."""

    kind: Literal["token", "mail", "restore", "upgrade", "anchor", "books", "stamp", "sources", "stuck", "vote"]
    text: str
    remedy: str
    page: str = ""
    """The page with its details, relative to the start page."""


class WorkerStatus(msgspec.Struct, frozen=True):
    """A worker on another machine."""

    name: str
    state: Literal["invited", "up", "failing", "down"]
    partitions: int = 0
    cdrs: int = 0
    """Those that it has sent since the service started."""
    error: str = ""
    with_rates: bool = False
    """Whether it was invited with the permission to get rates and to price calls."""


class ServiceStatus(msgspec.Struct, frozen=True, kw_only=True):
    """The state of the service."""

    member: str
    version: str
    chains: list[ChainStatus]
    calls: dict[str, int]
    """The number of routed calls in each state."""
    waiting: dict[str, WaitingStatus]
    without_trunks: list[str]
    """The partners that get no calls, because no trunk is assigned to them."""
    problems: list[str]
    """Settings that are not in use because they are invalid."""
    unassigned_left_ms: int | None = None
    """For how long assigning a trunk can still deliver the oldest call that has no partner's trunk."""
    oldest_call_age_ms: int = 0
    """The age of the oldest acknowledged call that is not yet final or in its account, apart from held calls."""
    clock_step: str = ""
    """The far step of the machine's clock that the service ignores until it is corrected or confirmed, if any."""
    routing_damage: str = ""
    """The damaged file because of which no call can be routed, if there is one."""
    failed_jobs: tuple[FailedJob, ...] = ()
    """The service's own background jobs whose last attempt failed. Each chain and the intake list theirs."""
    tasks: list[ServiceTask] = []
    has_country: bool = True
    """False until the site's country is set. Calls are recorded without energy until then."""
    disk: DiskUsage | None = None
    """The usage of the whole directory; None until it is measured."""
    workers: list[WorkerStatus] = msgspec.field(default_factory=list)
    prepared_calls: int = 0
    """The calls since the start that workers have prepared, on this machine or on others."""
    prepared_legs: int = 0
    """The sides of calls that workers have also priced, since the carrier's chain started."""
