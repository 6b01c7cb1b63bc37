"""Finds the records of calls between two carriers in the blocks of a chain.

Each record has an encrypted partner reference, which shows its call and partner. Only the two carriers have its key.

Source: docs/settle/partners.md, "Follow the calls".
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from functools import lru_cache
from typing import Final, NamedTuple

from ledger.block import BodyItem, SealedHeader, is_void
from ledger.cdr import CallRecord, LinkedRecord, Quality, StreamRecord, read_records, talk_ms
from ledger.codec import decode
from ledger.genesis import Genesis
from ledger.partner_references import UNKNOWN_ORIGIN, ReferenceSecret, ReferenceTokens, read_references, secret_on_day
from ledger.state.agreements import Agreement
from ledger.state.statements import StatementDigest
from ledger.state.transition import block_time_ms
from ledger.state.validation import record_keys
from ledger.time_units import DAY_MS
from ledger.transaction import Kind, Transaction, tx_id_of
from ledgerd.audit.chain.raw_blocks import RawBlock
from ledgerd.cdr.platforms.hangup_causes import TIMER_EXPIRED

TOKEN_BYTES: Final = 8
"""Number of bytes that are stored of each hash in a partner reference: enough to tell two carriers' calls apart."""
_TERMS_KINDS: Final = frozenset({Kind.AGREEMENT, Kind.LETTER})
_EVENT_TYPES: Final[dict[Kind, type[Agreement | StatementDigest]]] = {
    Kind.AGREEMENT: Agreement,
    Kind.STATEMENT: StatementDigest,
}
Assignment = tuple[str, str, range, int]
"""Of a correction that reassigns a record: its sender, the partner, the days that it names, and the hash of the called
number or 0."""
Reassigned = Mapping[str, Mapping[int, Sequence[Assignment]]]
"""The records that were reassigned, by transaction id and index."""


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
    """Method, kind and band of the MOS, such as ``g107,cq,narrowband``; different scales cannot be compared."""
    is_timed_out: bool = False
    """A timer ended the answered call, because its BYE was lost."""
    is_stream: bool = False
    """A streaming session, which never names a partner."""
    transit_key: int | None = None
    """Equal in our two records of a transit call; None in the partner's records."""
    height: int = 0
    """The block that has the record; 0: the last block of the step in which it is added."""
    key_number: int = 0
    """The agreement with whose key the partner reference was made, if a later agreement has replaced it; else 0."""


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
    """Whether the block has an agreement or a message, so that terms may have changed."""
    events: Sequence[ChainEvent] = ()


class RecordsToMatchReader:
    """Finds the records of calls between one member and its partners in blocks."""

    def __init__(
        self, member_id: str, links: Sequence[ReferenceSecret], genesis: Genesis, reassigned: Reassigned | None = None
    ) -> None:
        self._reassigned = reassigned or {}
        self._own, self._links, self._genesis = member_id, tuple(links), genesis
        self._partners = sorted({link.member_id for link in links})

    def read(self, block: RawBlock) -> BlockRecords:
        """Return the block's records of calls with partners, and our own that name no partner. Raises EncodingError."""
        header = decode(block.sealed, SealedHeader).header
        found, events, has_news = list[RecordToMatch](), list[ChainEvent](), False
        for position, (item, raw) in enumerate(
            zip(decode(block.body, list[BodyItem]), block.transactions, strict=True)
        ):
            if raw is None:
                continue
            transaction = decode(raw, Transaction)
            kind, sender = transaction.envelope.kind, transaction.envelope.member_id
            has_news |= kind in _TERMS_KINDS
            if kind is Kind.RECORDS and (sender == self._own or sender in self._partners):
                found += self._read_transaction(transaction, item.void_bitmap, block.height)
            elif kind in _EVENT_TYPES:
                addressee = decode(transaction.items[0], _EVENT_TYPES[kind]).member_id
                if self._own in (sender, addressee):
                    partner = addressee if sender == self._own else sender
                    events.append(ChainEvent(partner, block.height, position, sender, kind, transaction.items[0]))
        return BlockRecords(block.height, block_time_ms(self._genesis, header.slot), found, has_news, events)

    def _read_transaction(self, transaction: Transaction, void: bytes, height: int) -> Iterator[RecordToMatch]:
        sender = transaction.envelope.member_id
        records = read_records(transaction.items)
        keys = record_keys(sender, records)
        days: dict[int, list[int]] = {}
        named = dict[int, list[str]]()
        for index, record in enumerate(records):
            if isinstance(record, LinkedRecord) and not is_void(void, index):
                days.setdefault(record.setup_ms // DAY_MS, []).append(index)
        tx_id = tx_id_of(transaction.envelope).hex()
        for day, places in days.items():
            for partner in self._partners if sender == self._own else [sender]:
                terms = secret_on_day(self._links, partner, day)
                if terms is None:
                    continue
                linked = {index: record for index in places if isinstance(record := records[index], LinkedRecord)}
                for link in self._reference_secrets_of(partner, day):
                    names = [(keys[index], record.setup_ms) for index, record in linked.items()]
                    tokens = read_references(key_of_day(link, day), names, [record.link for record in linked.values()])
                    for (index, record), call_tokens in zip(list(linked.items()), tokens, strict=True):
                        if call_tokens is not None:
                            del linked[index]
                            named.setdefault(index, []).append(partner)
                            place = f"{tx_id}/{index}"
                            yield _make_record(
                                partner, terms, sender == self._own, place, keys[index], record, call_tokens
                            )._replace(height=height, key_number=0 if link.number == terms.number else link.number)
        for index, assignments in self._reassigned.get(tx_id, {}).items():
            for maker, partner, named_days, number_key in assignments:
                # A carrier can reassign only its own calls, and each of them counts once for a partner.
                if maker != sender or index >= len(records) or is_void(void, index) or partner in named.get(index, ()):
                    continue
                call = records[index]
                terms = secret_on_day(self._links, partner, call.setup_ms // DAY_MS)
                if terms is not None and call.setup_ms // DAY_MS in named_days and not isinstance(call, StreamRecord):
                    named.setdefault(index, []).append(partner)
                    yield _make_record(
                        partner, terms, sender == self._own, f"{tx_id}/{index}", keys[index], call, _NO_TOKENS
                    )._replace(height=height, number_key=number_key or None)
        if sender == self._own:
            for index, record in enumerate(records):
                if index not in named and not is_void(void, index):
                    yield _make_record_without_partner(f"{tx_id}/{index}", keys[index], record)

    def _reference_secrets_of(self, partner: str, day: int) -> list[ReferenceSecret]:
        """Return the secrets that agents may have used for a day's partner references, the latest first."""
        begun = [link for link in self._links if link.member_id == partner and link.day <= day]
        return sorted(begun, key=lambda link: link.number, reverse=True)


_NO_TOKENS: Final = ReferenceTokens(b"", b"", b"")
key_of_day = lru_cache(maxsize=256)(ReferenceSecret.key_of)


def _make_record(
    partner: str,
    link: ReferenceSecret,
    is_ours: bool,
    place: str,
    key: bytes,
    record: CallRecord,
    tokens: ReferenceTokens,
) -> RecordToMatch:
    return RecordToMatch(
        partner,
        link.number,
        is_ours,
        place,
        key,
        record.leg,
        record.setup_ms,
        record.answer_ms or None,
        talk_ms(record),
        short_token(tokens.call),
        short_token(tokens.number),
        short_token(tokens.announced),
        tokens.origin,
        *_mos_of(record.quality),
        is_timed_out=record.answer_ms > 0 and record.q850_cause == TIMER_EXPIRED,
        transit_key=short_token(record.call_commitment) if is_ours else None,
    )


def _mos_of(quality: Quality | None) -> tuple[int, str]:
    """Return MOS x 1000 and its scale, such as ``g107,cq,narrowband``; 0 and an empty text without a MOS."""
    if quality is None:
        return 0, ""
    return quality.mean.mos_milli, ",".join(one.name.lower() for one in (quality.method, quality.kind, quality.band))


def _make_record_without_partner(place: str, key: bytes, record: CallRecord) -> RecordToMatch:
    """Convert one of our records that names no partner. Such records are only counted, by day and kind."""
    is_stream = isinstance(record, StreamRecord)
    return RecordToMatch(
        "", 0, True, place, key, record.leg, record.setup_ms, None, talk_ms(record), None, None, is_stream=is_stream
    )


def short_token(token: bytes) -> int | None:
    """Return the first bytes of a hash from a partner reference, as a positive integer.

    Returns None if the hash has only zeros, which means that the record lacks the value.
    """
    return None if not any(token) else int.from_bytes(token[:TOKEN_BYTES]) >> 1
