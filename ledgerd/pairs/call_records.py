"""Reads what a comparison needs of a member's records, and finds those whose links are meant for one other member."""

from collections import defaultdict
from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

import msgspec

from ledger.cdr import RECORD_TYPES, CallRecord, Leg, LinkedRecord, Quality, StreamRecord, record_keys_of_calls
from ledger.pair_links import INCOMING_HALF, OUTGOING_HALF, DirectionKeys, LinkHalf, read_halves, record_name
from ledger.partner_references import ReferenceSecret
from ledger.transaction import Transaction
from ledger.util.time_units import DAY_MS
from ledgerd.pairs.agreement_links import open_references
from ledgerd.records.partners.day_keys import key_of_day

BAD_MOS_MILLI: Final = 3_600
BAD_LOSS_PPM: Final = 20_000
"""A call is bad below that MOS, or from this loss on. rtpengine rounds loss down, so one percent cannot be located."""
UNDER_AGREEMENT: Final = ""
"""Stands for the sender of a call whose link was made under an agreement, and so shows no direction."""

_VERSION_AT: Final = 3
_DECODERS: Final = {
    version: msgspec.msgpack.Decoder(kind).decode for version, kind in RECORD_TYPES.items() if kind is not StreamRecord
}
_decode_transaction: Final = msgspec.msgpack.Decoder(Transaction).decode

BadLevels = Callable[[CallRecord], Sequence[str]]
"""Returns the names of the service levels for which a call is bad."""


class MemberRecord(msgspec.Struct, gc=False, kw_only=True):
    """The part of a final record that is compared. Those of a busy hour would not fit into memory whole."""

    member_id: str
    position: int
    """Orders all records of the chain, alike on every node."""
    tx_id: bytes
    index: int
    signed_ms: int
    name: bytes
    """The result of ``record_name``."""
    link: bytes
    """Empty if it has none."""
    setup_ms: int
    answer_ms: int
    end_ms: int
    sip_code: int
    is_terminating: bool
    codec: int
    from_caller: int
    from_callee: int
    """The packets that reached the member's relay from each end."""
    has_mixed_sizes: tuple[bool, bool] = (False, False)
    """Whether the caller's and the callee's packets vary in size, as with comfort noise."""
    rating: Rating | None
    bad_levels: Sequence[str] = ()

    @property
    def talk_ms(self) -> int:
        """The time from the answer to the end."""
        return self.end_ms - self.answer_ms if self.answer_ms else 0

    @property
    def has_whole_seconds(self) -> bool:
        """Whether its platform seems to write no fractions of a second."""
        return not (self.end_ms % 1000 or self.answer_ms % 1000)

    @property
    def is_bad(self) -> bool:
        """Whether it shows a poor MOS or noticeable loss."""
        rating = self.rating
        return rating is not None and (rating.mos_milli < BAD_MOS_MILLI or rating.loss_ppm >= BAD_LOSS_PPM)


class Rating(msgspec.Struct, gc=False):
    """The mean quality of a call's worse direction, as in ``ledger.cdr.Quality``."""

    method: int
    band: int
    kind: int
    observer: int
    mos_milli: int
    loss_ppm: int

    @classmethod
    def of(cls, quality: Quality) -> Rating:
        """Return the rating in a record's quality."""
        mean = quality.mean
        return cls(quality.method, quality.band, quality.kind, quality.observer, mean.mos_milli, mean.loss_ppm)

    def has_scale_of(self, other: Rating) -> bool:
        """Return whether two MOS values have the same method, band and kind."""
        return self.method == other.method and self.band == other.band and self.kind == other.kind


def read_member_records(
    raw: bytes, tx_id: bytes, first_position: int, indexes: Sequence[int], bad_levels: BadLevels | None
) -> list[MemberRecord]:
    """Return some records of a final transaction, without streaming sessions. first_position: that of its index 0."""
    transaction = _decode_transaction(raw)
    member_id = transaction.envelope.member_id
    signed_ms = transaction.envelope.created_ms
    items = transaction.items
    calls = [(index, decode(items[index])) for index in indexes if (decode := _DECODERS.get(items[index][_VERSION_AT]))]
    keys = record_keys_of_calls(member_id, [(record.call_commitment, record.leg) for _, record in calls])
    records = []
    for (index, record), key in zip(calls, keys, strict=True):
        is_terminating = record.leg is Leg.TERMINATING
        has_mixed_sizes = (
            record.octets_sent % (record.packets_sent or 1) > 0,
            record.octets_received % (record.packets_received or 1) > 0,
        )
        records.append(
            MemberRecord(
                member_id=member_id,
                position=first_position + index,
                tx_id=tx_id,
                index=index,
                signed_ms=signed_ms,
                name=record_name(key, record.setup_ms),
                link=record.link if isinstance(record, LinkedRecord) else b"",
                setup_ms=record.setup_ms,
                answer_ms=record.answer_ms,
                end_ms=record.end_ms,
                sip_code=record.sip_code,
                is_terminating=is_terminating,
                codec=record.codec,
                from_caller=record.packets_received if is_terminating else record.packets_sent,
                from_callee=record.packets_sent if is_terminating else record.packets_received,
                has_mixed_sizes=has_mixed_sizes[::-1] if is_terminating else has_mixed_sizes,
                rating=None if record.quality is None else Rating.of(record.quality),
                bad_levels=(bad_levels and bad_levels(record)) or (),
            )
        )
    return records


class MarkedCall(msgspec.Struct, gc=False):
    """A record whose link names the other member. The fields from ``id`` on are those of ``pairing.Leg``."""

    record: MemberRecord
    sender: str
    """The member that passed the call to the other, or UNDER_AGREEMENT."""
    half: LinkHalf
    id: int
    is_ours: bool
    """It is of the member whose name sorts first, so that both members pair alike."""
    call_key: int | None
    number_key: int | None
    number: int | None
    minutes: Sequence[int]
    announced_key: int | None = None
    start_ms: int = 0
    answer_ms: int | None = None
    talk_ms: int = 0
    final_ms: int = 0


class PairKeys(NamedTuple):
    """All keys with which a member reads the links between itself and one other."""

    member_id: str
    partner: str
    directions: Sequence[DirectionKeys]
    agreements: Sequence[ReferenceSecret] = ()


def find_marked_calls(records: Sequence[MemberRecord], keys: PairKeys) -> list[MarkedCall]:
    """Return the calls between two members among the records of one of them. A call back and forth is there twice."""
    linked = [record for record in records if record.link]
    if not linked:
        return []
    writer = linked[0].member_id
    reader = keys.partner if writer == keys.member_id else keys.member_id
    is_first = writer < reader
    names = [record.name for record in linked]
    links = [record.link for record in linked]
    marked = []
    for direction in keys.directions:
        received, sent = direction if writer == keys.member_id else reversed(direction)
        for key, start, sender in ((received, INCOMING_HALF, reader), (sent, OUTGOING_HALF, writer)):
            marked += [
                _mark(linked[index], sender, half, is_first=is_first)
                for index, half in read_halves(key, names, links, start)
            ]
    if keys.agreements:
        marked += _find_under_agreements(linked, keys.agreements, is_first=is_first)
    return marked


def _mark(record: MemberRecord, sender: str, half: LinkHalf, *, is_first: bool) -> MarkedCall:
    number = half.number_key
    return MarkedCall(
        record,
        sender,
        half,
        id=record.position,
        is_ours=is_first,
        call_key=half.call_key or None,
        number_key=number,
        number=number,
        minutes=() if number is None else (number,),
    )


def _find_under_agreements(
    records: Sequence[MemberRecord], secrets: Sequence[ReferenceSecret], *, is_first: bool
) -> list[MarkedCall]:
    by_day = defaultdict[int, list[MemberRecord]](list)
    for record in records:
        by_day[record.setup_ms // DAY_MS].append(record)
    marked = []
    for day, own in by_day.items():
        keys = {secret.number: key_of_day(secret, day) for secret in secrets if secret.day <= day + 1}
        names = [record.name for record in own]
        for _, opened in open_references(keys, list(range(len(own))), names, [record.link for record in own]):
            for index, (call_key, announced_key, number_key, _) in opened:
                record = own[index]
                # Such a link does not rule out a hold. It has no number if the call is sensitive.
                is_rounded = not number_key and record.talk_ms % 1000 == 0
                half = LinkHalf(call_key, None, has_hold=True, is_rounded=is_rounded, number_key=number_key or None)
                call = _mark(record, UNDER_AGREEMENT, half, is_first=is_first)
                call.announced_key = announced_key or None
                marked.append(call)
    return marked
