"""Finds the records of calls between two carriers in the blocks of a chain.

Each record has an encrypted partner reference, which shows its call and partner. Only the two carriers have its key.

Source: docs/settle/partners.md, "Follow the calls".
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from enum import Enum
from functools import lru_cache
from itertools import compress
from operator import not_
from typing import Final, NamedTuple

from ledger.block import BodyItem, SealedHeader, is_void
from ledger.cdr import CallRecord, Energy, LinkedRecord, Quality, StreamRecord, read_records, talk_ms
from ledger.codec import decode
from ledger.genesis import Genesis
from ledger.models.energy import total_mj
from ledger.partner_references import (
    TAG_BYTES,
    UNKNOWN_ORIGIN,
    AgreementStarts,
    ReferenceSecret,
    decrypt_references,
    reference_tags,
    secret_at,
    secret_for_references,
)
from ledger.state.agreements import Agreement, EncryptedMessage
from ledger.state.statements import StatementDigest
from ledger.state.transition import block_time_ms
from ledger.state.validation import record_keys
from ledger.transaction import Kind, Transaction, tx_id_of
from ledger.util.time_units import DAY_MS, QUARTER_HOUR_MS
from ledgerd.audit.chain.raw_blocks import RawBlock
from ledgerd.carrier.billing.legs.leg_facts import is_delivered
from ledgerd.carrier.billing.terms.partner_terms import Reassigned
from ledgerd.intake.cdr.account_tags import ACCOUNT_TAG_BYTES, account_tag
from ledgerd.intake.cdr.day_keys import key_of_day
from ledgerd.intake.cdr.platforms.hangup_causes import TIMER_EXPIRED
from ledgerd.intake.cdr.platforms.quality.heard_audio import find_audio_fault

TOKEN_BYTES: Final = 8
"""Number of bytes that are stored of each hash in a partner reference: enough to tell two carriers' calls apart."""
_ADDRESSED_TYPES: Final[dict[Kind, type[Agreement | EncryptedMessage | StatementDigest]]] = {
    Kind.LETTER: EncryptedMessage,
    Kind.AGREEMENT: Agreement,
    Kind.STATEMENT: StatementDigest,
}


class RecordToMatch(NamedTuple):
    """A record of a call with a partner, made by either carrier, or one of our records that names no partner."""

    partner: str
    """The other carrier; empty if the record names no partner."""
    agreement: int
    is_ours: bool
    place: str
    """``TX_ID/INDEX``."""
    record_key: bytes
    leg: int
    start_ms: int
    answer_ms: int | None
    talk_ms: int
    call_key: int | None
    """Hash of the Call-ID; equal in both carriers' records, unless the Call-ID was changed between them."""
    number_key: int | None
    """Hash of the called number and the minute in which the call began."""
    announced_key: int | None = None
    """Hash of the id of the message that announced the call to the called carrier; None without a message."""
    origin: int = UNKNOWN_ORIGIN
    """First digits of the caller's number (see ``caller_prefix``)."""
    mos_milli: int = 0
    """MOS x 1000 by this record; 0: none."""
    mos_scale: str = ""
    """Method, kind and band of the MOS, such as ``g107,cq,narrowband``; different scales cannot be compared.
    An ``AudioFault`` may follow after a semicolon."""
    is_timed_out: bool = False
    """A timer ended the answered call, because its BYE was lost."""
    is_stream: bool = False
    """A streaming session, which never names a partner."""
    transit_key: int | None = None
    """Equal in our two records of a transit call on one chain, for calls whose destination is unknown."""
    height: int = 0
    """The block that has the record; 0: the last block of the step in which it is added."""
    key_number: int = 0
    """The agreement with whose key the partner reference was made, if a later agreement has replaced it; else 0."""
    link_number: int = 0
    """That agreement in any case; 0 if the record has no partner reference."""
    settled_direction: str = ""
    """The direction in which one of our records was settled before it is read again; empty if that is unknown."""
    shift_ms: int | None = None
    """What a correction has added to the recorded times; None if none applies."""
    span_ms: int = 0
    """This and the following six are as in ``LegFacts``."""
    sip_code: int = 0
    is_delivered: bool | None = None
    energy_mj: int = 0
    co2_ug: int = 0
    energy_method: str = ""
    server_mj: int = 0
    is_in_quality: bool = False
    """Whether the table ``quality`` already has this record, which is read again."""

    @property
    def recorded_ms(self) -> int:
        """Return the start as it is on the chain."""
        return self.start_ms - (self.shift_ms or 0)


class ChainEvent(NamedTuple):
    """A transaction with an agreement or the digest of a statement. The chain's state keeps only the latest ones."""

    partner: str
    height: int
    position: int
    """Index of the transaction in its block."""
    sender: str
    kind: int
    payload: bytes


class BlockRecords(NamedTuple):
    """The records of calls with partners in a final block, and our own records that name no partner."""

    height: int
    time_ms: int
    records: list[RecordToMatch]
    has_news: bool
    """Whether the block has an agreement or a message of this member, so that terms may have changed."""
    events: Sequence[ChainEvent] = ()
    is_empty: bool = False
    """Whether the block has no transactions at all."""
    tx_ids: Sequence[bytes] = ()


class _DayKey(NamedTuple):
    """A key for the partner references of one day. The numbers are those of ``RecordToMatch``."""

    partner: str
    key_number: int
    link_number: int
    key: bytes


class RecordsToMatchReader:
    """Finds the records of calls between one member and its partners in blocks.

    Attributes:
        is_wanted: if it is set, other records are skipped before their partner references are decrypted.
    """

    def __init__(
        self,
        member_id: str,
        links: Sequence[ReferenceSecret],
        genesis: Genesis,
        reassigned: Reassigned | None = None,
        starts: AgreementStarts | None = None,
    ) -> None:
        self.is_wanted: Callable[[CallRecord], bool] | None = None
        self._reassigned = reassigned or {}
        self._starts = starts or {}
        self._agreements: dict[tuple[str, int], int] = {}
        """The number of the agreement, by partner and quarter of an hour; 0 if there is none."""
        self._own = member_id
        self._genesis = genesis
        self._links_by_partner: dict[str, list[ReferenceSecret]] = {}
        for link in sorted(links, key=lambda link: (link.member_id, -link.number)):
            self._links_by_partner.setdefault(link.member_id, []).append(link)
        self._keys: dict[tuple[str, int], list[_DayKey]] = {}
        is_alone = len(genesis.members) == 1
        self._accounts = {account_tag(partner): partner for partner in self._links_by_partner if is_alone}

    def read(self, block: RawBlock) -> BlockRecords:
        """Return the block's records of calls with partners, and our own that name no partner. Raises EncodingError."""
        header = decode(block.sealed, SealedHeader).header
        found = list[RecordToMatch]()
        events = list[ChainEvent]()
        has_news = False
        items = decode(block.body, list[BodyItem])
        for position, (item, raw) in enumerate(zip(items, block.transactions, strict=True)):
            if raw is None:
                continue
            transaction = decode(raw, Transaction)
            kind = transaction.envelope.kind
            sender = transaction.envelope.member_id
            if kind is Kind.RECORDS and (sender == self._own or sender in self._links_by_partner):
                found += self.read_transaction(transaction, item.void_bitmap, block.height)
            elif kind in _ADDRESSED_TYPES:
                addressee = decode(transaction.items[0], _ADDRESSED_TYPES[kind]).member_id
                if self._own not in (sender, addressee):
                    continue
                has_news |= kind is not Kind.STATEMENT
                if kind is not Kind.LETTER:
                    partner = addressee if sender == self._own else sender
                    events.append(ChainEvent(partner, block.height, position, sender, kind, transaction.items[0]))
        time_ms = block_time_ms(self._genesis, header.slot)
        tx_ids = [item.tx_id for item in items]
        return BlockRecords(block.height, time_ms, found, has_news, events, is_empty=not items, tx_ids=tx_ids)

    def read_transaction(
        self, transaction: Transaction, void: bytes, height: int, indexes: Sequence[int] | None = None
    ) -> list[RecordToMatch]:
        """Return records of one transaction, as ``read`` does.

        Args:
            transaction: one with records.
            void: the bitmap of its duplicates.
            height: that of its block.
            indexes: of the records to read; by default, all.
        """
        sender = transaction.envelope.member_id
        tx_id = tx_id_of(transaction.envelope).hex()
        is_ours = sender == self._own
        records = self._decode_wanted(transaction.items, void, indexes)
        keys = dict(zip(records, record_keys(sender, list(records.values())), strict=True))
        days = defaultdict[tuple[int, str], dict[int, LinkedRecord]](dict)
        for index, record in records.items():
            if isinstance(record, LinkedRecord):
                account = self._accounts.get(record.link[:ACCOUNT_TAG_BYTES], "") if is_ours else ""
                days[record.setup_ms // DAY_MS, account][index] = record
        found: list[RecordToMatch] = []
        partner_by_index: dict[int, str] = {}
        for (day, account), linked in days.items():
            names = [keys[index] + record.setup_ms.to_bytes(8) for index, record in linked.items()]
            links = [record.link for record in linked.values()]
            day_keys = self._keys_of(account or sender, day)
            skipped = ACCOUNT_TAG_BYTES if account else 0
            for key, opened in _open_references(day_keys, list(linked), names, links, skipped):
                for index, hashes in opened:
                    if agreement := self._agreement_at(key.partner, linked[index].setup_ms):
                        partner_by_index[index] = key.partner
                        place = f"{tx_id}/{index}"
                        found.append(
                            _make_record(
                                key=key,
                                agreement=agreement,
                                is_ours=is_ours,
                                place=place,
                                record_key=keys[index],
                                record=linked[index],
                                hashes=hashes,
                                height=height,
                            )
                        )
        for index, assignments in self._reassigned.get(tx_id, {}).items():
            partners = {partner_by_index.get(index)}
            for maker, partner, named_days, number_key in assignments:
                # A carrier can reassign only its own calls, and each of them counts once for a partner.
                if maker != sender or index not in records or partner in partners:
                    continue
                call = records[index]
                agreement = self._agreement_at(partner, call.setup_ms)
                if agreement and call.setup_ms // DAY_MS in named_days and not isinstance(call, StreamRecord):
                    partners.add(partner)
                    partner_by_index[index] = partner
                    key = _DayKey(partner, 0, 0, b"")
                    made = _make_record(
                        key=key,
                        agreement=agreement,
                        is_ours=is_ours,
                        place=f"{tx_id}/{index}",
                        record_key=keys[index],
                        record=call,
                        hashes=_NO_HASHES,
                        height=height,
                    )
                    found.append(made._replace(number_key=number_key or None))
        if is_ours:
            unnamed = (index for index in records if index not in partner_by_index)
            found += (_make_record_without_partner(f"{tx_id}/{at}", keys[at], records[at]) for at in unnamed)
        return found

    def _decode_wanted(
        self, items: Sequence[bytes], void: bytes, indexes: Sequence[int] | None
    ) -> dict[int, CallRecord]:
        """Return by index the records that count, and that are wanted."""
        chosen = range(len(items)) if indexes is None else indexes
        if void:
            chosen = [index for index in chosen if not is_void(void, index)]
        records = zip(chosen, read_records([items[index] for index in chosen]), strict=True)
        if self.is_wanted is None:
            return dict(records)
        return {index: record for index, record in records if self.is_wanted(record)}

    def _agreement_at(self, partner: str, setup_ms: int) -> int:
        """Return the number of the agreement that covers a call; 0 if none does."""
        name = partner, setup_ms // QUARTER_HOUR_MS
        if (number := self._agreements.get(name)) is None:
            link = secret_at(self._links_by_partner.get(partner, ()), self._starts, partner, setup_ms)
            number = self._agreements[name] = 0 if link is None else link.number
        return number

    def _keys_of(self, sender: str, day: int) -> list[_DayKey]:
        """Return the keys that a carrier's agents may have used for a day's partner references."""
        if (sender, day) not in self._keys:
            self._keys[sender, day] = [
                _DayKey(partner, 0 if link is present else link.number, link.number, key_of_day(link, day))
                for partner in (self._links_by_partner if sender == self._own else [sender])
                if (present := secret_for_references(self._links_by_partner[partner], partner, day)) is not None
                for link in self._links_by_partner[partner]
                if link.day <= day + 1
            ]
        return self._keys[sender, day]


_Hashes = tuple[int, int, int, int]
"""The contents of a partner reference (see ``decrypt_references``)."""
_NO_HASHES: Final = (0, 0, 0, UNKNOWN_ORIGIN)


def _open_references(
    keys: Sequence[_DayKey], indexes: list[int], names: list[bytes], references: list[bytes], skipped: int
) -> Iterator[tuple[_DayKey, Iterator[tuple[int, _Hashes]]]]:
    """Yield each key that opens some partner references, with the index and the contents of each.

    names: as for ``reference_tags``. A reference does not say for which partner it is, so each key is tried.
    skipped: how many bytes of each tag name an account instead.
    """
    tags = [reference[skipped:TAG_BYTES] for reference in references]
    for key in keys:
        fits = list(map(bytes.endswith, reference_tags(key.key, names), tags))
        if not any(fits):
            continue
        contents = decrypt_references(key.key, list(compress(names, fits)), list(compress(references, fits)))
        yield key, zip(compress(indexes, fits), contents, strict=True)
        if all(fits):
            return
        is_left = list(map(not_, fits))
        indexes = list(compress(indexes, is_left))
        names, references, tags = (list(compress(column, is_left)) for column in (names, references, tags))


def _make_record(
    key: _DayKey,
    agreement: int,
    is_ours: bool,
    place: str,
    record_key: bytes,
    record: CallRecord,
    hashes: _Hashes,
    height: int,
) -> RecordToMatch:
    call, announced, number, origin = hashes
    mos_milli, mos_scale = mos_of(record.quality)
    is_timed_out = record.answer_ms > 0 and record.q850_cause == TIMER_EXPIRED
    transit_key = short_token(record.call_commitment) if is_ours else None
    energy_mj, co2_ug, energy_method, server_mj = energy_of(record.energy)
    return RecordToMatch(
        partner=key.partner,
        agreement=agreement,
        is_ours=is_ours,
        place=place,
        record_key=record_key,
        leg=record.leg,
        start_ms=record.setup_ms,
        answer_ms=record.answer_ms or None,
        talk_ms=talk_ms(record),
        call_key=call >> 1 or None,
        number_key=number >> 1 or None,
        announced_key=announced >> 1 or None,
        origin=origin,
        mos_milli=mos_milli,
        mos_scale=mos_scale,
        is_timed_out=is_timed_out,
        is_stream=False,
        transit_key=transit_key,
        height=height,
        key_number=key.key_number,
        link_number=key.link_number,
        settled_direction="",
        shift_ms=None,
        span_ms=record.end_ms - record.setup_ms,
        sip_code=record.sip_code,
        is_delivered=is_delivered(record),
        energy_mj=energy_mj,
        co2_ug=co2_ug,
        energy_method=energy_method,
        server_mj=server_mj,
        is_in_quality=False,
    )


def energy_of(energy: Energy | None) -> tuple[int, int, str, int]:
    """Return energy, CO2e, their method and the servers' share of the energy, as in ``LegFacts``."""
    if energy is None:
        return 0, 0, "", 0
    energy_mj = total_mj(energy.device_mj, energy.network_mj, energy.server_mj, energy.pue_milli)
    method = _method_name(energy.method, energy.boundary, energy.grid_zone, energy.intensity_table, energy.device_class)
    return energy_mj, energy.co2_ug, method, energy_mj - energy.device_mj - energy.network_mj


@lru_cache(typed=True)
def _method_name(method: Enum, boundary: Enum, grid_zone: str, intensity_table: str, device_class: Enum) -> str:
    return f"{_scale_name(method, boundary)},{grid_zone},{intensity_table},{_scale_name(device_class)}"


def mos_of(quality: Quality | None) -> tuple[int, str]:
    """Return MOS x 1000 and its scale, such as ``g107,cq,narrowband``; 0 and an empty text without a MOS."""
    if quality is None:
        return 0, ""
    scale = _scale_name(quality.method, quality.kind, quality.band)
    fault = find_audio_fault(quality)
    return quality.mean.mos_milli, scale if fault is None else f"{scale};{fault}"


@lru_cache(typed=True)
def _scale_name(*parts: Enum) -> str:
    return ",".join(part.name.lower() for part in parts)


def _make_record_without_partner(place: str, key: bytes, record: CallRecord) -> RecordToMatch:
    """Convert one of our records that names no partner. Such records are only counted, by day and kind."""
    is_stream = isinstance(record, StreamRecord)
    return RecordToMatch(
        partner="",
        agreement=0,
        is_ours=True,
        place=place,
        record_key=key,
        leg=record.leg,
        start_ms=record.setup_ms,
        answer_ms=None,
        talk_ms=talk_ms(record),
        call_key=None,
        number_key=None,
        is_stream=is_stream,
    )


def short_token(token: bytes) -> int | None:
    """Return the first bytes of a hash from a partner reference, as a positive integer.

    Returns None if the hash has only zeros, which means that the record lacks the value.
    """
    return int.from_bytes(token[:TOKEN_BYTES]) >> 1 or None
