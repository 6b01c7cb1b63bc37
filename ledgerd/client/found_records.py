"""Searches records with filters.

Source: docs/settle/records.md.
"""

import difflib
from collections.abc import Mapping
from datetime import UTC, date, datetime, time
from typing import Any, Final, Literal, TypedDict, overload
from urllib.parse import urlencode

import msgspec

from ledgerd.client.errors import WrongArgument
from ledgerd.client.node_requests import Answer, Request, Steps, parse_success, problem_of
from ledgerd.client.nodes import Nodes, log
from ledgerd.client.record_encoding import time_ms

PAGE_RECORDS: Final = 1_000
"""Maximum number of records in an answer."""
MJ_PER_WH: Final = 3_600_000

Moment = datetime | date | int | str


class Filters(TypedDict, total=False):
    """Filters for records; all are optional."""

    from_: Moment
    """Only calls set up at or after this time.

    A datetime, a date (midnight UTC), milliseconds since 1970, or a string such as "2026-11-21T18:30Z"."""
    until: Moment
    """Only calls set up before this time."""
    carrier: str
    """The member that recorded the call."""
    service: Literal["voice", "video", "conference", "webrtc", "emergency", "streaming"]
    leg: Literal["originating", "terminating", "transit"]
    sip: int | str
    """Final SIP response code, e.g. 486, or a class such as "4xx"."""
    zone: str
    """The grid zone that supplied the call's energy, such as "GB" or "US-CA"."""
    codec: str
    """Name of the codec, such as "PCMA" or "opus"."""
    mos_method: str
    """The MOS method, such as "g107" or "p1203_0"; "none" selects records without a MOS."""
    mos_kind: str
    """"cq" for conversational quality, or "lq" for listening quality."""
    mos_band: str
    """The audio band of the MOS, such as "narrowband" or "fullband"."""
    mos_above: float
    mos_below: float
    talk_above: float
    """Only calls longer than this many seconds."""
    talk_below: float
    energy_above: float
    """Only calls that used more energy than this, in watt-hours."""
    energy_below: float
    counts: Literal["yes", "no", "any"]
    """"yes" excludes duplicates, "no" returns only duplicates, and "any" returns both."""
    order: Literal["newest", "oldest", "worst"]
    """Sort order; defaults to "newest". "worst" sorts by lowest MOS first and omits calls without a MOS."""


class _KeyAttribute[T]:
    """Makes the value under a dictionary key available as a typed attribute."""

    def __set_name__(self, owner: type, name: str) -> None:
        self._name = name

    @overload
    def __get__(self, row: None, owner: type) -> _KeyAttribute[T]: ...
    @overload
    def __get__(self, row: dict[str, Any], owner: type) -> T: ...
    def __get__(self, row: dict[str, Any] | None, owner: type) -> T | _KeyAttribute[T]:
        if row is None:
            return self
        try:
            value: T = row[self._name]
        except KeyError:
            raise AttributeError(f"this record has no {self._name} field") from None
        return value


class FoundRecord(dict[str, Any]):
    """A final record, as a dictionary whose keys are also available as attributes.

    Keys that end in ``_ms`` are durations, or times in milliseconds since 1970. The properties ``setup``, ``talk_s``,
    ``mos`` and ``energy_wh`` return the most common values in conventional units.
    """

    height = _KeyAttribute[int]()
    tx_id = _KeyAttribute[str]()
    index = _KeyAttribute[int]()
    counts = _KeyAttribute[bool]()
    member_id = _KeyAttribute[str]()
    service = _KeyAttribute[str]()
    leg = _KeyAttribute[str]()
    setup_ms = _KeyAttribute[int]()
    answer_ms = _KeyAttribute[int]()
    end_ms = _KeyAttribute[int]()
    sip_code = _KeyAttribute[int]()
    q850_cause = _KeyAttribute[int]()
    released_by = _KeyAttribute[str]()
    codec = _KeyAttribute[int]()
    packets_sent = _KeyAttribute[int]()
    packets_received = _KeyAttribute[int]()
    octets_sent = _KeyAttribute[int]()
    octets_received = _KeyAttribute[int]()
    mos_method = _KeyAttribute[str | None]()
    mos_kind = _KeyAttribute[str | None]()
    mos_band = _KeyAttribute[str | None]()
    mos_milli = _KeyAttribute[int | None]()
    r_milli = _KeyAttribute[int | None]()
    loss_ppm = _KeyAttribute[int | None]()
    jitter_us = _KeyAttribute[int | None]()
    rtt_us = _KeyAttribute[int | None]()
    energy_method = _KeyAttribute[str | None]()
    energy_boundary = _KeyAttribute[str | None]()
    device_mj = _KeyAttribute[int | None]()
    network_mj = _KeyAttribute[int | None]()
    server_mj = _KeyAttribute[int | None]()
    grid_zone = _KeyAttribute[str | None]()
    intensity_mg_per_kwh = _KeyAttribute[int | None]()
    co2_ug = _KeyAttribute[int | None]()
    link = _KeyAttribute[str | None]()
    content = _KeyAttribute[str | None]()
    delivery = _KeyAttribute[str | None]()
    played_ms = _KeyAttribute[int | None]()
    stalls = _KeyAttribute[int | None]()
    stalled_ms = _KeyAttribute[int | None]()
    switches = _KeyAttribute[int | None]()
    video_kbps = _KeyAttribute[int | None]()
    video_kbps_least = _KeyAttribute[int | None]()
    video_kbps_most = _KeyAttribute[int | None]()
    video_height_px = _KeyAttribute[int | None]()
    audio_kbps = _KeyAttribute[int | None]()
    stream_mos_method = _KeyAttribute[str | None]()
    stream_mos_milli = _KeyAttribute[int | None]()
    is_user_record = _KeyAttribute[bool]()

    @property
    def setup(self) -> datetime:
        """Return the setup time in UTC."""
        return datetime.fromtimestamp(self.setup_ms / 1_000, UTC)

    @property
    def talk_s(self) -> float:
        """Return the seconds from answer to end; 0 if the call was not answered."""
        return (self.end_ms - self.answer_ms) / 1_000 if self.answer_ms else 0.0

    @property
    def mos(self) -> float | None:
        """Return the mean MOS, or None. Values are comparable only within the same method, kind and band."""
        mos_milli = self.get("mos_milli") or self.get("stream_mos_milli")
        return None if mos_milli is None else int(mos_milli) / 1_000

    @property
    def energy_wh(self) -> float | None:
        """Return the total energy in watt-hours, or None if it is unknown."""
        parts = (self.device_mj, self.network_mj, self.server_mj)
        return None if None in parts else sum(part or 0 for part in parts) / MJ_PER_WH


class FollowedRecord(FoundRecord):
    """A record from ``follow_records``. Store its ``cursor`` together with it, to resume after it."""

    cursor = _KeyAttribute[str]()


class _Page(msgspec.Struct):
    records: list[dict[str, Any]]
    next_page: str | None
    from_height: int = 1
    to_height: int = 0
    final_height: int = 0
    unverified_height: int = 0


class RecordPages:
    """Requests the result of a record search, page by page.

    Attributes:
        is_over: there are no more pages.
    """

    def __init__(self, nodes: Nodes, filters: Mapping[str, Any], limit: int | None) -> None:
        """Check the filters. Raises WrongArgument."""
        if limit is not None and not isinstance(limit, int):
            raise WrongArgument("invalid limit", where="limit", expected="an integer", actual=limit)
        self._nodes = nodes
        self._query = query_of(filters)
        self._remaining = limit
        self.is_over = limit is not None and limit <= 0

    def next_page(self) -> Steps[list[FoundRecord]]:
        """Request the next page, and return its records. Raises NodeError."""
        limit = PAGE_RECORDS if self._remaining is None else min(self._remaining, PAGE_RECORDS)
        request = Request(f"/v1/records?{urlencode({**self._query, 'limit': limit})}")
        page = parse_success(_Page, (yield from self._nodes.ask(request, is_behind=_is_behind)), "/v1/records")
        if "page" not in self._query and page.from_height > 1:
            log.warning("the node has no records up to block %d (snapshot or retention)", page.from_height - 1)
        if "page" not in self._query and page.to_height < page.final_height:
            log.warning(
                "the node is still reading its chain: these are records up to block %d of %d",
                page.to_height,
                page.final_height,
            )
        if "page" not in self._query and page.unverified_height:
            log.warning(
                "the node's table of records may have been changed, and is being verified up to block %d",
                page.unverified_height,
            )
        if self._remaining is not None:
            self._remaining -= len(page.records)
        self.is_over = page.next_page is None or self._remaining == 0
        self._query["page"] = page.next_page or ""
        return [FoundRecord(record) for record in page.records]


def _is_behind(answer: Answer) -> bool:
    """Return whether a node has fewer blocks than the one that sent the previous page."""
    problem = problem_of(answer.body) or {}
    return problem.get("field") == "page" and str(problem.get("expected", "")).startswith("height ")


def query_of(filters: Mapping[str, Any]) -> dict[str, str]:
    """Return filters as URL parameters. Raises WrongArgument for an unknown filter, and suggests a similar name."""
    query = {}
    for name, value in filters.items():
        if name not in Filters.__annotations__ and name != "from":
            near = difflib.get_close_matches(name, Filters.__annotations__, n=1)
            expected = near[0] if near else ", ".join(Filters.__annotations__)
            raise WrongArgument("unknown filter", where=name, expected=expected)
        if value is not None:
            query[name.rstrip("_")] = _query_text(name, value)
    return query


def _query_text(name: str, value: Any) -> str:
    if isinstance(value, datetime):
        return str(time_ms(value, name))
    if isinstance(value, date):
        return str(time_ms(datetime.combine(value, time(), UTC), name))
    if isinstance(value, float):
        # A node reads no exponents, and nine places are more than it distinguishes.
        return f"{value:.9f}".rstrip("0").rstrip(".")
    return str(value)
