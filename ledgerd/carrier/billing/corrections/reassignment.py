"""Finds our records that belong to a partner but do not name it, and reassigns them by a correction.

The database only counts records that name no partner, so they are read from the chain.

Source: docs/settle/balances.md, "Correct your records".
"""

from collections.abc import Collection, Iterator, Sequence
from itertools import islice
from typing import NamedTuple

from ledger.codec import decode
from ledger.errors import ConfigError
from ledger.genesis import Genesis
from ledger.partner_references import secret_at
from ledger.texts import Setting
from ledger.util.time_units import DAY_MS, MINUTE_MS
from ledgerd.base.runtime.clock import now_ms
from ledgerd.carrier.billing.corrections.corrections import (
    ChangedRecord,
    check_size,
    normalize_reason,
    send_changed_records,
)
from ledgerd.carrier.billing.corrections.open_reroutings import OpenRerouting, resumable
from ledgerd.carrier.billing.formats.account_parts import CorrectionKind
from ledgerd.carrier.billing.legs.called_numbers import UNKNOWN_NUMBER, HashedCalledNumber, LookUpNumbers
from ledgerd.carrier.billing.legs.moved_calls import read_moved_records
from ledgerd.carrier.billing.legs.partner_records import RecordsToMatchReader, RecordToMatch
from ledgerd.carrier.billing.legs.rereading import EARLY_MS
from ledgerd.carrier.billing.postings.views import CorrectionView
from ledgerd.carrier.billing.statements.account_log import AccountLog
from ledgerd.carrier.billing.terms.partner_terms import PartnerTerms
from ledgerd.rating.periods import Days, format_period
from ledgerd.records.vault.call_destinations import CALLS_MAX
from ledgerd.remote.exported_chain import height_since, open_export


class Reassignment(NamedTuple):
    """Our records that are to be settled with a partner."""

    records: list[ChangedRecord]
    seconds: int


class ChainRecord(NamedTuple):
    """One of our records, as the chain has it."""

    record: RecordToMatch
    names_partner: bool
    """Whether it counts for the partner that was asked about."""
    block_ms: int
    """The time of its block; 0 if that is on an account's former chain."""


def find_reassignable(
    log: AccountLog,
    look_up_numbers: LookUpNumbers,
    partner: str,
    days: Days,
    *,
    named: Collection[str] = (),
    previous: str = "",
) -> Reassignment:
    """Return our records of some days, in UTC, that our agents now recognise as calls with a partner.

    named: take exactly these records instead. previous: the partner that they name; empty: none. Raises LedgerError.
    """
    for name in filter(None, (partner, previous)):
        log.check_member(name)
    if previous == partner:
        raise ConfigError(
            "the new partner must differ from the current one",
            where=Setting("previous", option="--from"),
            actual=previous,
            reason="conflict",
        )
    links = log.key_store.read_reference_keys()
    wanted = set(named)
    starts = log.read_terms(links).starts(links)
    candidates = (
        record
        for record, names_partner, _ in read_own_records(log, days, partner)
        if record.partner == previous
        and not names_partner
        and (not wanted or record.place in wanted)
        and secret_at(links, starts, partner, record.start_ms) is not None
    )
    records = list[ChangedRecord]()
    seconds = 0
    while batch := [record._replace(key_number=0) for record in islice(candidates, CALLS_MAX)]:
        for record, number in zip(batch, look_up_numbers(PartnerTerms(partner, 0), batch), strict=True):
            if number.is_recognised or (wanted and number != UNKNOWN_NUMBER):
                records.append(ChangedRecord(record.place, record.start_ms, number_key_of(record, number)))
                seconds += -(-record.talk_ms // 1000)
        check_size(len(records) or 1)
    if missing := sorted(wanted - {record.place for record in records}):
        hint = (
            "Only your own records from this period can be reassigned, and only if an agent stores them and "
            "an agreement covers their day"
        )
        raise ConfigError("this record cannot be reassigned", where=format_period(days), actual=missing[0], hint=hint)
    if not records:
        hint = f"Configure [partners.{partner}] on your agents and restart them, or list the records in a file"
        raise ConfigError(f"no further records to reassign to {partner}", where=format_period(days), hint=hint)
    return Reassignment(records, seconds)


def read_own_records(log: AccountLog, days: Days, partner: str) -> Iterator[ChainRecord]:
    """Yield our records of the calls that began on some days in UTC."""
    links = log.key_store.read_reference_keys()
    client = log.signer.clients[0]
    agreed = log.read_terms(links)
    yield from (
        ChainRecord(record, names_partner=True, block_ms=0)
        for record in read_moved_records(log.journal_of(partner), days)
    )
    with open_export(client, height_since(client, days[0] * DAY_MS - EARLY_MS)) as source:
        genesis = decode(source.genesis() or b"", Genesis)
        reader = RecordsToMatchReader(log.member_id, links, genesis, agreed.reassigned, agreed.starts(links))
        for block in source.blocks():
            read = reader.read(block)
            own = [one for one in read.records if one.is_ours and not one.is_stream]
            taken = {record.place for record in own if record.partner == partner}
            wanted = (one for one in own if days[0] <= one.start_ms // DAY_MS <= days[1])
            yield from (ChainRecord(one, one.place in taken, read.time_ms) for one in wanted)


def number_key_of(record: RecordToMatch, number: HashedCalledNumber) -> int:
    """Return the hash of called number and minute that the record would have had; 0 if the number is unknown."""
    index = record.start_ms // MINUTE_MS - number.first_minute
    return number.minutes[index] if 0 <= index < len(number.minutes) else 0


def send_reassignment(
    log: AccountLog,
    partner: str,
    records: Sequence[ChangedRecord],
    *,
    previous: str,
    reason: str,
    actor: str,
) -> list[CorrectionView]:
    """Reassign records to a partner with their corrected durations, after withdrawing them from any previous one.

    If this is interrupted for an own account, the carrier's service completes it.
    """
    normalize_reason(reason)
    days = [record.start_ms // DAY_MS for record in records]
    decision = OpenRerouting(
        partner=partner,
        days=(min(days), max(days)),
        reason=reason,
        actor=actor,
        began_ms=now_ms(),
        calls=len(records),
        previous=previous,
        reassigned=list(records),
    )
    with resumable(log, decision):
        return reassign_records(log, decision)


def reassign_records(log: AccountLog, decision: OpenRerouting) -> list[CorrectionView]:
    """Take the steps of a reassignment. Repeating them changes nothing. Raises LedgerError."""
    partner = decision.partner
    previous = decision.previous
    records = decision.reassigned
    reason = decision.reason
    actor = decision.actor
    sent = []
    durations_ms = {}
    if previous:
        durations_ms = log.read_corrections(previous).corrected_durations()
        withdrawn = [record._replace(value=0) for record in records]
        sent += send_changed_records(log, previous, withdrawn, CorrectionKind.WITHDRAW, reason, actor)
    sent += send_changed_records(log, partner, records, CorrectionKind.REASSIGN, reason, actor)
    if corrected := [each._replace(value=durations_ms[each.place]) for each in records if each.place in durations_ms]:
        sent += send_changed_records(log, partner, corrected, CorrectionKind.CORRECT, reason, actor)
    return sent
