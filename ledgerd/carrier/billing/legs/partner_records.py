"""Finds the records of calls between one carrier and its partners in the blocks of a chain. No I/O.

A record does not say in clear which partner its call was with. It has a *partner reference* instead (the field
``link``): a tag, followed by encrypted hashes by which the two carriers recognise the same call. Plain hashes would be
enough for matching, but would show every member of the chain which records share a Call-ID or a number.

Each agreement between two carriers has a secret (a ``ReferenceSecret``), which gives a key for each day. A reference
does not say which key made it, so the reader computes the tag with each possible key until one fits.

Example. We are carrier A, with partners B and C. A block has three transactions of records:

1. Ours. Each record is tried with the keys of B and C for its day. One that fits B's key becomes a ``RecordToMatch``
   with the partner B. One that fits no key is returned without a partner, so that it can be counted.
2. B's. Only our keys with B are tried. A record that they do not open is of a call with someone else, and is skipped.
3. D's. We have no secret with D, so its records are not decoded.

There are two special cases:

- On the carrier's own chain, whose only member we are, nothing needs hiding. The first bytes of a tag name the
  partner's *account* there, so only that partner's keys are tried.
- A correction can *reassign* a record to a partner that its reference does not name. It is then returned for that
  partner too, without the hashes of its reference.

Records that the chain has marked as duplicates (*void*) are never returned. A record is returned at most once for each
partner, and only if an agreement with that partner covers its setup time.

Source: docs/settle/partners.md, "Follow the calls".
"""

from collections import defaultdict
from collections.abc import Callable, Sequence
from enum import Enum
from functools import lru_cache
from typing import Final, NamedTuple

from ledger.block import BodyItem, SealedHeader, is_void
from ledger.cdr import CallRecord, Energy, LinkedRecord, Quality, StreamRecord, read_records, talk_ms
from ledger.codec import decode
from ledger.genesis import Genesis
from ledger.models.energy import total_mj
from ledger.partner_references import (
    UNKNOWN_ORIGIN,
    AgreementStarts,
    ReferenceSecret,
    secret_at,
    secret_for_references,
)
from ledger.record_summary import record_keys
from ledger.state.agreements import Agreement, EncryptedMessage
from ledger.state.statements import StatementDigest
from ledger.state.transition import block_time_ms
from ledger.transaction import Kind, Transaction, tx_id_of
from ledger.util.time_units import DAY_MS, QUARTER_HOUR_MS
from ledgerd.audit.chain.raw_blocks import RawBlock
from ledgerd.carrier.billing.legs.leg_facts import is_delivered
from ledgerd.carrier.billing.terms.partner_terms import Reassigned
from ledgerd.cdr.platforms.hangup_causes import TIMER_EXPIRED
from ledgerd.cdr.platforms.quality.heard_audio import find_audio_fault
from ledgerd.pairs.agreement_links import Hashes, open_references
from ledgerd.records.partners.account_tags import ACCOUNT_TAG_BYTES, account_tag
from ledgerd.records.partners.day_keys import key_of_day

TOKEN_BYTES: Final = 8
"""How many bytes of each hash in a partner reference are stored. They are enough to tell two carriers' calls apart."""
_ADDRESSED_TYPES: Final[dict[Kind, type[Agreement | EncryptedMessage | StatementDigest]]] = {
    Kind.LETTER: EncryptedMessage,
    Kind.AGREEMENT: Agreement,
    Kind.STATEMENT: StatementDigest,
}
"""The kinds of transaction that one member addresses to another, with the type of their payload."""


class RecordToMatch(NamedTuple):
    """A record of a call with a partner, made by either carrier, or one of our records that names no partner."""

    partner: str
    """The other carrier. It is empty if the record names no partner."""
    agreement: int
    """The number of the agreement that covers the call; 0 without a partner."""
    is_ours: bool
    """Whether we made the record. Otherwise the partner did."""
    place: str
    """The record's position on the chain, as ``TX_ID/INDEX``."""
    record_key: bytes
    """The key by which the chain and the sender's agent identify the record."""
    leg: int
    """The record's ``Leg``."""
    start_ms: int
    """The setup time, including ``shift_ms``."""
    answer_ms: int | None
    """The time of the answer; None if the call was not answered, or the record names no partner."""
    talk_ms: int
    call_key: int | None
    """A hash of the Call-ID. It is equal in both carriers' records, unless the Call-ID was changed between them."""
    number_key: int | None
    """A hash of the called number and the minute in which the call began."""
    announced_key: int | None = None
    """A hash of the ID of the message that announced the call to the called carrier; None without a message."""
    origin: int = UNKNOWN_ORIGIN
    """The first digits of the caller's number (see ``caller_prefix``)."""
    mos_milli: int = 0
    """The record's mean opinion score (MOS) times 1000; 0 if it has none."""
    mos_scale: str = ""
    """The method, kind and band of the MOS, such as ``g107,cq,narrowband``. Different scales cannot be compared.
    An ``AudioFault`` may follow after a semicolon."""
    is_timed_out: bool = False
    """Whether a timer ended the answered call, because its BYE was lost."""
    is_stream: bool = False
    """Whether the record is of a streaming session, which never names a partner."""
    transit_key: int | None = None
    """A hash that is equal in our two records of a transit call on one chain. It links them if the call's destination
    is unknown."""
    height: int = 0
    """The block that has the record. 0 stands for the last block of the step in which the record is added."""
    key_number: int = 0
    """The agreement whose key we must use to compute comparable hashes; 0 for the one that applies on the call's day.
    If agreement 2 applies, a reference made with its key has ``link_number`` 2 and ``key_number`` 0. One that was still
    made with the key of agreement 1 has 1 in both."""
    link_number: int = 0
    """The agreement with whose key the partner reference was made; 0 if the record has no partner reference."""
    settled_direction: str = ""
    """The direction in which one of our records was settled before it is read again; empty if that is unknown."""
    shift_ms: int | None = None
    """What a correction has added to the recorded times; None if none applies."""
    span_ms: int = 0
    """The time from setup to end. This field and the next six are copied to ``LegFacts``."""
    sip_code: int = 0
    is_delivered: bool | None = None
    """Whether the call was answered or a user ended it; None if its record has no cause."""
    energy_mj: int = 0
    co2_ug: int = 0
    energy_method: str = ""
    """How the energy was estimated, such as ``power_marginal,core,GB,ember-2026,phone``."""
    server_mj: int = 0
    """The part of ``energy_mj`` that the carrier's own servers used."""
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
    """The index of the transaction in its block."""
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
    """The agreements and statement digests that this member has sent or received."""
    is_empty: bool = False
    """Whether the block has no transactions at all."""
    tx_ids: Sequence[bytes] = ()
    """The IDs of all the block's transactions."""


class _DayKey(NamedTuple):
    """A key for the partner references of one day. The numbers are those of ``RecordToMatch``."""

    partner: str
    key_number: int
    link_number: int
    key: bytes


class _DecodedTransaction(NamedTuple):
    """A ``RECORDS`` transaction whose wanted records have been decoded."""

    tx_id: str
    sender: str
    is_ours: bool
    height: int
    records: dict[int, CallRecord]
    """The records by their index in the transaction."""
    record_keys: dict[int, bytes]
    """The key of each of these records, by the same index."""


class RecordsToMatchReader:
    """Finds the records of calls between one member and its partners in blocks.

    Attributes:
        is_wanted: an optional filter. Records that it rejects are skipped before their references are decrypted.
    """

    def __init__(
        self,
        member_id: str,
        links: Sequence[ReferenceSecret],
        genesis: Genesis,
        reassigned: Reassigned | None = None,
        starts: AgreementStarts | None = None,
    ) -> None:
        """Prepare to read for one member.

        Args:
            member_id: the carrier whose records are "ours".
            links: the secret of each agreement with each partner.
            genesis: the chain's genesis, which gives its members and the times of its blocks.
            reassigned: the records that corrections have given to a partner, by transaction ID and index.
            starts: when each agreement begins, if that is not the start of its first day in UTC.
        """
        self.is_wanted: Callable[[CallRecord], bool] | None = None
        self._reassigned = reassigned or {}
        self._starts = starts or {}
        self._member_id = member_id
        self._genesis = genesis

        self._secrets_by_partner: dict[str, list[ReferenceSecret]] = {}
        """The secrets of each partner's agreements, the newest first."""
        for secret in sorted(links, key=lambda secret: (secret.member_id, -secret.number)):
            self._secrets_by_partner.setdefault(secret.member_id, []).append(secret)

        is_alone = len(genesis.members) == 1
        self._accounts = {account_tag(partner): partner for partner in self._secrets_by_partner if is_alone}
        """The partners by the bytes with which their references begin. This is empty except on the carrier's chain."""

        self._agreements: dict[tuple[str, int], int] = {}
        """The cached results of ``_agreement_at``, by partner and quarter of an hour."""
        self._keys: dict[tuple[str, int], list[_DayKey]] = {}
        """The cached results of ``_keys_of``."""

    def read(self, block: RawBlock) -> BlockRecords:
        """Return the block's records of calls with partners, and our own that name no partner. Raises EncodingError."""
        header = decode(block.sealed, SealedHeader).header
        records = list[RecordToMatch]()
        events = list[ChainEvent]()
        has_news = False

        items = decode(block.body, list[BodyItem])
        for position, (item, raw) in enumerate(zip(items, block.transactions, strict=True)):
            if raw is None:
                continue
            transaction = decode(raw, Transaction)
            kind = transaction.envelope.kind
            sender = transaction.envelope.member_id
            if kind is Kind.RECORDS and (sender == self._member_id or sender in self._secrets_by_partner):
                records += self.read_transaction(transaction, item.void_bitmap, block.height)
            elif kind in _ADDRESSED_TYPES:
                addressee = decode(transaction.items[0], _ADDRESSED_TYPES[kind]).member_id
                if self._member_id not in (sender, addressee):
                    continue
                has_news |= kind is not Kind.STATEMENT
                if kind is not Kind.LETTER:
                    partner = addressee if sender == self._member_id else sender
                    events.append(ChainEvent(partner, block.height, position, sender, kind, transaction.items[0]))

        time_ms = block_time_ms(self._genesis, header.slot)
        tx_ids = [item.tx_id for item in items]
        return BlockRecords(block.height, time_ms, records, has_news, events, is_empty=not items, tx_ids=tx_ids)

    def read_transaction(
        self, transaction: Transaction, void: bytes, height: int, indexes: Sequence[int] | None = None
    ) -> list[RecordToMatch]:
        """Return records of one transaction, as ``read`` does.

        Args:
            transaction: a ``RECORDS`` transaction.
            void: the bitmap of the records that the chain has marked as duplicates.
            height: the height of the transaction's block.
            indexes: the indexes of the records to read. By default, all are read.
        """
        sender = transaction.envelope.member_id
        records = self._decode_wanted(transaction.items, void, indexes)
        decoded = _DecodedTransaction(
            tx_id=tx_id_of(transaction.envelope).hex(),
            sender=sender,
            is_ours=sender == self._member_id,
            height=height,
            records=records,
            record_keys=dict(zip(records, record_keys(sender, list(records.values())), strict=True)),
        )

        partner_by_index: dict[int, str] = {}
        to_match = self._read_referenced(decoded, partner_by_index)
        to_match += self._read_reassigned(decoded, partner_by_index)
        if decoded.is_ours:
            to_match += (
                _make_record_without_partner(f"{decoded.tx_id}/{index}", decoded.record_keys[index], record)
                for index, record in records.items()
                if index not in partner_by_index
            )
        return to_match

    def _read_referenced(self, decoded: _DecodedTransaction, partner_by_index: dict[int, str]) -> list[RecordToMatch]:
        """Return the records whose references one of our keys opens; enter their partners in ``partner_by_index``."""
        tx_id, sender, is_ours, height, records, keys = decoded

        # The records of one day and account have the same possible keys, and are opened together.
        by_day_and_account = defaultdict[tuple[int, str], dict[int, LinkedRecord]](dict)
        for index, record in records.items():
            if isinstance(record, LinkedRecord):
                account = self._accounts.get(record.link[:ACCOUNT_TAG_BYTES], "") if is_ours else ""
                by_day_and_account[record.setup_ms // DAY_MS, account][index] = record

        to_match: list[RecordToMatch] = []
        for (day, account), linked in by_day_and_account.items():
            names = [keys[index] + record.setup_ms.to_bytes(8) for index, record in linked.items()]
            references = [record.link for record in linked.values()]
            by_key = {day_key: day_key.key for day_key in self._keys_of(account or sender, day)}
            skipped = ACCOUNT_TAG_BYTES if account else 0

            for day_key, opened in open_references(by_key, list(linked), names, references, skipped):
                for index, hashes in opened:
                    agreement = self._agreement_at(day_key.partner, linked[index].setup_ms)
                    if not agreement:
                        continue
                    partner_by_index[index] = day_key.partner
                    to_match.append(
                        _make_record(
                            key=day_key,
                            agreement=agreement,
                            is_ours=is_ours,
                            place=f"{tx_id}/{index}",
                            record_key=keys[index],
                            record=linked[index],
                            hashes=hashes,
                            height=height,
                        )
                    )
        return to_match

    def _read_reassigned(self, decoded: _DecodedTransaction, partner_by_index: dict[int, str]) -> list[RecordToMatch]:
        """Return the records that corrections have given to a partner; enter their partners in ``partner_by_index``."""
        to_match: list[RecordToMatch] = []
        for index, assignments in self._reassigned.get(decoded.tx_id, {}).items():
            partners = {partner_by_index.get(index)}
            for corrected_by, partner, named_days, number_key in assignments:
                # A carrier can reassign only its own calls, and each of them counts once for a partner.
                if corrected_by != decoded.sender or index not in decoded.records or partner in partners:
                    continue
                record = decoded.records[index]
                agreement = self._agreement_at(partner, record.setup_ms)
                is_covered = agreement and record.setup_ms // DAY_MS in named_days
                if not is_covered or isinstance(record, StreamRecord):
                    continue

                partners.add(partner)
                partner_by_index[index] = partner
                # No reference was made for this partner. The correction supplies the only hash, that of the number.
                without_hashes = _make_record(
                    key=_DayKey(partner, key_number=0, link_number=0, key=b""),
                    agreement=agreement,
                    is_ours=decoded.is_ours,
                    place=f"{decoded.tx_id}/{index}",
                    record_key=decoded.record_keys[index],
                    record=record,
                    hashes=_NO_HASHES,
                    height=decoded.height,
                )
                to_match.append(without_hashes._replace(number_key=number_key or None))
        return to_match

    def _decode_wanted(
        self, items: Sequence[bytes], void: bytes, indexes: Sequence[int] | None
    ) -> dict[int, CallRecord]:
        """Decode the records that are neither void nor rejected by ``is_wanted``, and return them by index."""
        chosen = range(len(items)) if indexes is None else indexes
        if void:
            chosen = [index for index in chosen if not is_void(void, index)]
        records = zip(chosen, read_records([items[index] for index in chosen]), strict=True)
        if self.is_wanted is None:
            return dict(records)
        return {index: record for index, record in records if self.is_wanted(record)}

    def _agreement_at(self, partner: str, setup_ms: int) -> int:
        """Return the number of the agreement that covers a call; 0 if none does."""
        cache_key = partner, setup_ms // QUARTER_HOUR_MS
        number = self._agreements.get(cache_key)
        if number is None:
            secret = secret_at(self._secrets_by_partner.get(partner, ()), self._starts, partner, setup_ms)
            number = 0 if secret is None else secret.number
            self._agreements[cache_key] = number
        return number

    def _keys_of(self, carrier: str, day: int) -> list[_DayKey]:
        """Return the keys that may have made a day's partner references.

        carrier: our own name for the keys with all partners, or a partner's name for the keys with that one.
        """
        if (carrier, day) in self._keys:
            return self._keys[carrier, day]

        day_keys = []
        partners = list(self._secrets_by_partner) if carrier == self._member_id else [carrier]
        for partner in partners:
            secrets = self._secrets_by_partner[partner]
            present = secret_for_references(secrets, partner, day)
            if present is None:
                continue
            # A carrier uses the keys that it has when a CDR arrives, so those of earlier agreements are tried too.
            # So are those of one that begins on the next day, as in ``secret_for_references``.
            for secret in secrets:
                if secret.day <= day + 1:
                    key_number = 0 if secret is present else secret.number
                    day_keys.append(_DayKey(partner, key_number, secret.number, key_of_day(secret, day)))
        self._keys[carrier, day] = day_keys
        return day_keys


_NO_HASHES: Final = (0, 0, 0, UNKNOWN_ORIGIN)


def _make_record(
    key: _DayKey,
    agreement: int,
    is_ours: bool,
    place: str,
    record_key: bytes,
    record: CallRecord,
    hashes: Hashes,
    height: int,
) -> RecordToMatch:
    """Convert a record of a call with the partner of ``key``.

    Each hash loses its lowest bit, so that it fits into a signed 64-bit column. A hash of 0 means that it is missing.
    """
    call_hash, announced_hash, number_hash, origin = hashes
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
        call_key=(call_hash >> 1) or None,
        number_key=(number_hash >> 1) or None,
        announced_key=(announced_hash >> 1) or None,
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
    # Unlike ``energy.server_mj``, this includes the data centre's overhead (PUE).
    server_mj = energy_mj - energy.device_mj - energy.network_mj
    return energy_mj, energy.co2_ug, method, server_mj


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
    return (int.from_bytes(token[:TOKEN_BYTES]) >> 1) or None
