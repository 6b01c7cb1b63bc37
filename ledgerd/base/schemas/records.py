"""Searches in the final records, and their totals."""

from typing import Annotated, Final, Literal

from msgspec import UNSET, Meta, Struct, UnsetType, field

from ledger.cdr import AudioBand, EnergyBoundary, EnergyMethod, Leg, MosKind, QualityMethod, ReleasedBy, Service
from ledger.streaming_session import DeliveryMethod, LiveOrOnDemand, StreamMethod
from ledgerd.base.schemas.chain import Record
from ledgerd.base.schemas.numbers import CarbonBasis
from ledgerd.base.schemas.types import (
    Count,
    Hex,
    Id,
    MemberName,
    Moment,
    TimeMs,
    names_of,
)


class FoundRecord(Struct, gc=False):
    """A final record, flattened. Only streaming sessions have the fields from `content` to `stream_mos_milli`."""

    height: Count
    """Height of the block that contains the record."""
    tx_id: Id
    index: Count
    """Position in the transaction."""
    counts: bool
    """False for a duplicate of a call and leg that were already recorded."""
    member_id: MemberName
    service: Annotated[str, names_of(Service)]
    leg: Annotated[str, names_of(Leg)]
    setup_ms: TimeMs
    answer_ms: TimeMs
    """Answer time; 0 if the call was not answered."""
    end_ms: TimeMs
    sip_code: Count
    q850_cause: Count
    released_by: Annotated[str, names_of(ReleasedBy)]
    codec: Count
    """Row in the codec registry."""
    packets_sent: Count
    packets_received: Count
    octets_sent: Count
    octets_received: Count
    mos_method: Annotated[str, names_of(QualityMethod)] | None
    mos_kind: Annotated[str, names_of(MosKind)] | None
    mos_band: Annotated[str, names_of(AudioBand)] | None
    mos_milli: Count | None
    r_milli: Count | None
    loss_ppm: Count | None
    jitter_us: Count | None
    rtt_us: Count | None
    energy_method: Annotated[str, names_of(EnergyMethod)] | None
    energy_boundary: Annotated[str, names_of(EnergyBoundary)] | None
    device_mj: Count | None
    network_mj: Count | None
    server_mj: Count | None
    """Server energy, including PUE."""
    grid_zone: str | None
    intensity_mg_per_kwh: Count | None
    co2_ug: Count | None
    link: Hex | None
    """A reference that only the partner carrier can link to the call."""
    content: Annotated[str, names_of(LiveOrOnDemand)] | None
    delivery: Annotated[str, names_of(DeliveryMethod)] | None
    played_ms: Count | None
    """Playing time, excluding stalls and pauses."""
    stalls: Count | None
    stalled_ms: Count | None
    switches: Count | None
    """Number of switches between renditions."""
    video_kbps: Count | None
    """Mean bit rate, weighted by playing time."""
    video_kbps_least: Count | None
    video_kbps_most: Count | None
    video_height_px: Count | None
    """Height in pixels of the rendition that was played longest."""
    audio_kbps: Count | None
    stream_mos_method: Annotated[str, names_of(StreamMethod)] | None
    stream_mos_milli: Count | None
    is_user_record: bool = False
    """True for a user's own record of a call that its carrier has recorded too. Figures leave it out."""


class FollowedRecord(FoundRecord, gc=False):
    """A final record that counts, with its place in the chain's order."""

    cursor: str = ""
    """Pass it as `after` to any node of the chain, to continue with the next record."""
    block: str = ""
    """The first digits of its block's ID. Pass them as `block` together with the cursor."""


class FollowedRecords(Struct):
    """The records that follow a cursor."""

    records: list[FollowedRecord]
    cursor: str
    """Where this page ends, which may be after its last record. Pass it as `after` for the next page."""
    final_height: Count
    """The node's latest final block."""
    block: str = ""
    """Pass it as `block` together with `cursor`; empty if the node lacks that block."""


class RepeatedCall(Struct):
    """A call with two records that count."""

    record_key: str
    records: list[str]
    """Each is `TX_ID/INDEX`."""


class CountedTwice(Struct):
    """The calls of the node's member that count twice."""

    calls: list[RepeatedCall]
    from_ms: int
    """The calls that were set up from this time on have been searched."""


class SearchedBlocks(Struct, kw_only=True):
    """The blocks that a result covers."""

    from_height: Count
    """The first block searched; greater than 1 if the node joined from a snapshot or has dropped older records."""
    to_height: Count
    """The last block searched."""
    final_height: Count
    """The latest final block. If it exceeds `to_height` on a first page, the node is still catching up."""
    unverified_height: Count
    """Height up to which record files may have been modified and are being verified; 0 if there are none."""


class RecordPage(SearchedBlocks):
    """A page of final records."""

    records: list[FoundRecord]
    next_page: str | None
    """Token for the next page. Null on the last page."""


class FindRequest(Struct):
    """A search of this carrier's own records. Either `number` or `call_id` is required."""

    number: str = ""
    """The caller or callee: a phone number in any format, or a URI."""
    call_id: str = ""
    """The Call-ID as reported by the platform."""
    since: Moment = field(default="", name="from")
    """Only calls set up at or after this time."""
    until: Moment = ""
    """Only calls set up before this time."""


class OwnRecords(Struct):
    """Up to 50 of this carrier's own records, newest first, with their private fields."""

    records: list[Record]
    has_more: bool
    """Whether older matching records may exist. Use `until` to fetch them."""
    looked_back_to_ms: int | None
    """Calls set up before this time were not searched. Null if all calls were searched."""


class ScaleFigures(Struct):
    """Statistics for the MOS values of one method, kind and band. MOS values are multiplied by 1000."""

    method: str
    kind: str
    band: str
    sum_milli: Count
    minimum_milli: Count
    poor: Count
    """Number of calls with a MOS below 3.6."""
    loss_ppm: Count
    """Mean packet loss."""
    jitter_us: Count
    """Mean jitter."""
    rtt_us: Count
    """Mean round-trip time."""
    count: Count
    bins: list[Count] | UnsetType = UNSET
    """A histogram of MOS values from 1.0, in steps of 0.1. Present only in the overall total."""


class RecordSums(Struct, kw_only=True):
    """The totals of a set of records."""

    records: Count
    answered: Count
    talk_ms: Count
    billed_s: Count
    """Sum of the durations, each rounded up to a whole second."""
    octets: Count
    device_mj: Count
    network_mj: Count
    server_mj: Count
    co2_ug: Count
    records_without_energy: Count
    talk_ms_without_energy: Count
    """The duration of the records without energy. Subtract it from `talk_ms` to compute the energy per minute."""
    mos: list[ScaleFigures]


class Figures(RecordSums, kw_only=True):
    """The totals of all matching records."""

    from_ms: int | None
    """Setup time of the first call."""
    until_ms: int | None
    """Setup time of the last call."""
    user_records: Count
    """The matching records that are users' own. All other figures, also those of groups, leave them out."""


class GroupFigures(RecordSums):
    """The totals of one group, with the fields that identify the group."""

    member_id: str | UnsetType = UNSET
    leg: str | UnsetType = UNSET
    codec: str | UnsetType = UNSET
    sip_code: Count | UnsetType = UNSET
    grid_zone: str | UnsetType | None = UNSET
    start_ms: TimeMs | UnsetType = UNSET


class Groups(Struct):
    """Up to 1,000 groups. Time intervals are in chronological order; other groups are sorted largest first."""

    rows: list[GroupFigures]
    from_ms: TimeMs
    """When grouping by time, intervals before this time are omitted. Otherwise 0."""


class FiguresAnswer(SearchedBlocks, kw_only=True):
    """The totals of the matching records, overall and by group."""

    carbon_basis: CarbonBasis
    total: Figures
    groups: dict[str, Groups]
    """One entry for each grouping in `by`."""


OWN_FIELDS_RECORDS_MAX: Final = 1_000


class RecordPlace(Struct, forbid_unknown_fields=True):
    """A record's position on the chain."""

    tx_id: Id
    index: Count


class OwnFieldsRequest(Struct, forbid_unknown_fields=True):
    """The records whose private fields are wanted."""

    records: Annotated[list[RecordPlace], Meta(max_length=OWN_FIELDS_RECORDS_MAX)]


class OwnFields(Struct):
    """The private fields of a record. One that is empty or erased is null."""

    private: Literal["stored", "erased", "not stored"]
    """`erased` if any field was, and `not stored` if this node did not receive the call with its private fields."""
    caller: str | None = None
    callee: str | None = None
    call_id: str | None = None
    from_tag: str | None = None
    to_tag: str | None = None
    source: str | None = None
    """The addresses and trunk fields that show where the call came from, separated by semicolons."""
    gateway: str | None = None
    """The same for where it was sent."""


class OwnFieldsList(Struct):
    """The private fields of the requested records, in the same order."""

    member_id: str
    """The node's member."""
    records: list[OwnFields]
