"""Fills the table ``record`` with what the chain says about each call of an own account."""

import zlib
from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, field
from functools import cache
from typing import Any, Final

import msgspec

from ledger.cdr import AudioBand, MosKind, QualityMethod
from ledger.errors import StoreDamaged
from ledger.models.energy import total_mj
from ledger.transaction import Kind
from ledger.util.time_units import DAY_MS
from ledgerd.carrier.audit.accounts import Account
from ledgerd.carrier.audit.chains import LINKED_VERSIONS, STREAM_VERSION, ChainRecord, FinalTransaction
from ledgerd.carrier.audit.duplicates import DuplicateTimes
from ledgerd.carrier.audit.pricing.destinations import VaultReader
from ledgerd.carrier.audit.record_rows import RecordRow
from ledgerd.carrier.audit.references import References
from ledgerd.carrier.audit.steps import CorrectionKind
from ledgerd.carrier.audit.workspace import LOADED_ROWS, Workspace
from ledgerd.records.partners.account_tags import ACCOUNT_TAG_BYTES, account_tag
from ledgerd.records.partners.route_marks import read_mark

_Pair = tuple[RecordRow, ChainRecord]


@cache
def _scale_name(method: int, kind: int, band: int) -> str:
    return ",".join(part.name.lower() for part in (QualityMethod(method), MosKind(kind), AudioBand(band)))


def describe_record(record: ChainRecord, partner: str, place: str, height: int) -> RecordRow:
    """Return the row of a record."""
    answer_ms = record.answer_ms
    talk_ms = max(record.end_ms - answer_ms, 0) if answer_ms else 0
    row = RecordRow(partner, place, height, record.setup_ms, talk_ms, answer_ms or None)
    if (quality := record.quality) is not None:
        row.mos_milli = quality.mean.mos_milli
        row.mos_scale = _scale_name(quality.method, quality.kind, quality.band)
    if (energy := record.energy) is not None:
        row.energy_mj = total_mj(energy.device_mj, energy.network_mj, energy.server_mj, energy.pue_milli)
        row.co2_ug = energy.co2_ug
    return row


@dataclass
class RecordLoader:
    """Assigns the records of one chain to accounts.

    Attributes:
        accounts: those that have calls on this chain, by partner.
        single: on a chain for one partner, its only account. Its records have no account tags.
        is_former: that account has moved to the carrier's chain since.
        read_ms: the start times of the records to load.
        by_caller: the partners whose prices depend on the caller.
    """

    work: Workspace
    accounts: Mapping[str, Account]
    single: Account | None
    is_former: bool
    read_ms: range
    references: References
    by_caller: Collection[str]
    duplicates: DuplicateTimes
    vault: VaultReader | None
    _rows: list[RecordRow] = field(default_factory=list)

    def __post_init__(self) -> None:
        self._by_tag = {account_tag(partner): partner for partner in self.accounts}
        self._first_ms = {partner: account.first_ms() for partner, account in self.accounts.items()}
        self._offsets = {name: each.move.height for name, each in self.accounts.items() if each.move}
        if self.single is not None and self.is_former:
            moved_in = next(number for number, step in self.single.numbered() if step.move)
            self._first_ms = {self.single.partner: self.single.first_ms(moved_in)}
            self._offsets = {}
        self._reassigned = defaultdict[str, dict[tuple[int, str], tuple[int, range]]](dict)
        self._corrected = set[str]()
        for partner, account in self.accounts.items():
            self._note_corrections(partner, account)

    def _note_corrections(self, partner: str, account: Account) -> None:
        for number, step in account.numbered():
            for correction in (recorded.correction for recorded in step.corrections):
                self._corrected.update(record.place for record in correction.records)
                days = range(correction.first_day, correction.last_day + 1)
                for record in correction.records if correction.kind is CorrectionKind.REASSIGN else ():
                    self._reassigned[record.tx_id.hex()].setdefault((record.position, partner), (number, days))

    def add(self, transaction: FinalTransaction) -> None:
        """Add the records of a transaction."""
        if transaction.kind is not Kind.RECORDS:
            return
        tx_id = transaction.tx_id
        height = transaction.block.height
        read_ms = self.read_ms
        pairs = dict[int, _Pair]()
        single = self.single and self.single.partner
        by_tag = self._by_tag
        first_ms = self._first_ms
        for index, record in transaction.records():
            if read_ms.start <= record.setup_ms < read_ms.stop:
                row = describe_record(record, "", f"{tx_id}/{index}", height)
                if record.version in LINKED_VERSIONS:
                    if (partner := single or by_tag.get(record.link[:ACCOUNT_TAG_BYTES])) is None:
                        row.unknown_tag = record.link[:ACCOUNT_TAG_BYTES].hex()
                    elif record.setup_ms >= first_ms[partner]:
                        row.partner = partner
                pairs[index] = row, record
        self._open_references(transaction.sender, pairs.values())
        named = [*pairs.values(), *self._reassign(tx_id, pairs)]
        for row, _ in named if self._offsets or self.is_former else ():
            row.height = height + self._offsets.get(row.partner, 0)
            row.is_former = self.is_former
        if self.vault is not None:
            billable = [pair for pair in named if pair[0].answer_ms or pair[0].place in self._corrected]
            self.vault.describe(transaction.sender, [pair for pair in billable if pair[0].partner])
        self._rows += [row for row, _ in named]
        if len(self._rows) >= LOADED_ROWS:
            self.work.load_in_background("record", RecordRow, self._rows)
            self._rows.clear()

    def _reassign(self, tx_id: str, pairs: Mapping[int, _Pair]) -> list[_Pair]:
        """Give records the accounts that corrections name; return those that have more than one now."""
        further = []
        for (index, partner), (step, days) in self._reassigned.get(tx_id, {}).items():
            if index not in pairs:
                continue
            row, record = pairs[index]
            is_valid = record.setup_ms // DAY_MS in days and record.setup_ms >= self._first_ms[partner]
            if is_valid and partner != row.partner and record.version != STREAM_VERSION:
                if row.partner:
                    further.append((row := describe_record(record, "", row.place, row.height), record))
                    row.is_further = True
                row.partner = partner
                row.first_step = step
                row.origin = 0
                row.unknown_tag = None
                row.route_mark = row.lrn_mark = None
        return further

    def _open_references(self, sender: str, pairs: Collection[_Pair]) -> None:
        """Read the references that decide a price or a duplicate; with the vault, those of all answered calls."""
        opens_answered = self.vault is not None
        by_caller = self.by_caller
        has_duplicates = bool(self.duplicates)
        if not self.references.has_keys or not (opens_answered or by_caller or has_duplicates):
            return
        wanted = defaultdict[str, list[_Pair]](list)
        for pair in pairs:
            row = pair[0]
            is_billable = row.answer_ms or row.place in self._corrected
            if (is_billable and (opens_answered or row.partner in by_caller)) or (
                has_duplicates and self.duplicates.is_near(row.partner, row.start_ms)
            ):
                wanted[row.partner].append(pair)
        wanted.pop("", None)
        for partner, own in wanted.items():
            for position, reference in self.references.open(sender, partner, [record for _, record in own]):
                row = own[position][0]
                row.call_key, row.number_key, row.origin, mark = reference
                row.route_mark, row.lrn_mark = read_mark(mark) or (None, None)

    def flush(self) -> None:
        """Store the rows that are still in memory."""
        self.work.load("record", RecordRow, self._rows)
        self._rows.clear()


class _MovedCalls(msgspec.Struct):
    record_fields: list[str]
    known_fields: list[str]
    calls: list[tuple[list[Any], list[Any]]]


def read_moved_records(account: Account, read_ms: range) -> Iterator[RecordRow]:
    """Yield the records that an account has copied from its former chain. Raises StoreDamaged."""
    for name in (f"moved-calls-{number}" for number in range(len(account.move.parts) if account.move else 0)):
        try:
            part = msgspec.msgpack.decode(zlib.decompress(account.read(name)), type=_MovedCalls)
            for values, known in part.calls:
                fields = dict(zip(part.record_fields, values, strict=True))
                row = msgspec.convert({key: fields[key] for key in _MOVED_FIELDS}, RecordRow)
                row.is_former = True
                row.direction = known[part.known_fields.index("direction")]
                if row.start_ms in read_ms:
                    yield row
        except (ValueError, LookupError, zlib.error) as error:
            raise StoreDamaged("the file cannot be read", where=str(account.path / name), actual=str(error)) from None


_MOVED_FIELDS: Final = (
    *("partner", "place", "height", "start_ms", "talk_ms", "answer_ms", "origin", "call_key", "number_key"),
    *("mos_milli", "energy_mj", "co2_ug"),
)
