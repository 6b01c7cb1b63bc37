"""Audits the accounts on a chain with partners: the settlement database must have the chain's records, each once.

Rates, corrections and statements are in encrypted messages, and the partner checks them before it signs.
"""

# ruff: noqa: S608 - the SQL is made of constants

from __future__ import annotations

from collections import Counter, defaultdict
from typing import Final

import msgspec

from ledger.transaction import Kind
from ledger.util.time_units import DAY_MS
from ledgerd.carrier_audit.chains import LINKED_VERSIONS, FinalTransaction
from ledgerd.carrier_audit.context import AuditContext
from ledgerd.carrier_audit.figures import sum_accounts, sum_records
from ledgerd.carrier_audit.record_rows import INCOMING, RecordRow
from ledgerd.carrier_audit.records import describe_record
from ledgerd.carrier_audit.references import References
from ledgerd.carrier_audit.scope import Scope, within_sql
from ledgerd.carrier_audit.sources import ChainFiles
from ledgerd.carrier_audit.sums import read_stored_sums
from ledgerd.carrier_audit.units import date_of
from ledgerd.carrier_audit.workspace import LOADED_ROWS, Workspace

FIRST_READABLE_FORMAT: Final = 4
"""Of a settlement database. That of a closed chain keeps its format."""
_SIDES: Final = f"""CREATE TABLE side AS
WITH every AS (
    SELECT partner, true AS is_ours, record_ours AS place, talk_ms_ours AS talk_ms, price_ours AS price, start_ms,
        start_ms AS own_start_ms, direction, currency, outcome = 'duplicate' AS is_duplicate, is_corrected
        FROM book.settled WHERE record_ours IS NOT NULL
    UNION ALL SELECT partner, false, record_theirs, talk_ms_theirs, price_theirs, start_ms, NULL, direction, currency,
        outcome = 'duplicate', is_corrected FROM book.settled WHERE record_theirs IS NOT NULL
    UNION ALL SELECT partner, is_ours, place, talk_ms, price, start_ms, start_ms, direction, currency,
        coalesce(standing = 'repeat', false), is_corrected FROM book.record WHERE standing IS DISTINCT FROM 'paired'
)
SELECT *, key_of('', place) AS key, units_of(price) AS units, coalesce(direction = '{INCOMING}', false) AS is_incoming
FROM every WHERE {{is_read}}"""
_DIFFERENCES: Final = """
SELECT key, coalesce(s.partner, r.partner) AS partner, CASE
    WHEN r.key IS NULL THEN fault('the call has no record on the chain')
    WHEN s.key IS NULL THEN if(r.partner <> '' AND r.height <= {height}, fault('the record is in no account'), NULL)
    WHEN s.is_ours = coalesce(r.is_further, false) THEN fault('the record is booked as that of the other carrier')
    WHEN s.is_corrected OR s.is_duplicate THEN NULL
    WHEN s.talk_ms IS DISTINCT FROM r.talk_ms
        THEN difference('the duration differs from the record', duration_text(r.talk_ms), duration_text(s.talk_ms))
    WHEN s.own_start_ms <> r.start_ms
        THEN difference('the start differs from the record', time_text(r.start_ms), time_text(s.own_start_ms))
    END AS found
FROM (FROM chain_record WHERE {part}) r FULL JOIN (FROM side WHERE {part}) s USING (key)
WHERE {is_checked}
UNION ALL SELECT key, partner, difference('the record is in several calls', 1, count(*))
    FROM side WHERE {part} GROUP BY key, partner HAVING count(*) > 1"""
_BILLABLE: Final = "SELECT *, NULL::BOOLEAN AS is_open FROM side WHERE is_ours AND NOT is_duplicate"


class SharedChainAudit:
    """Audits one chain with partners."""

    def __init__(self, context: AuditContext, chain: ChainFiles, work: Workspace) -> None:
        self._context, self._chain, self._work, self._findings = context, chain, work, context.findings
        self._scope, self._references = Scope.of(context.period), References(chain)
        self._rows, self._signers = list[RecordRow](), defaultdict[bytes, set[str]](set)
        self._first_days = defaultdict[str, int](lambda: 2**31)
        for (partner, _), day in self._references.days.items():
            self._first_days[partner] = min(day, self._first_days[partner])

    @property
    def agreed(self) -> set[str]:
        """The digests of the statements that the carrier and a partner have both signed."""
        own = self._context.files.name
        return {digest.hex() for digest, signers in self._signers.items() if own in signers and len(signers) > 1}

    def run(self) -> None:
        """Verify the chain, and compare it with the database."""
        context, chain, work = self._context, self._chain, self._work
        summary = context.read_chain(chain, self._add)
        work.load("record", RecordRow, self._rows)
        if summary is None:
            return
        context.report.records.append(sum_records(work, chain.name, context.period))
        if chain.database.exists():
            work.attach(chain.database)
        if not chain.database.exists() or work.value("SELECT min(format) FROM book.about") < FIRST_READABLE_FORMAT:
            self._findings.skip(f"The accounts on chain {chain.name}: its database is missing or has an early format")
            return
        self._findings.skip(f"The prices, corrections, duplicates and statements on chain {chain.name}")
        if not self._references.has_keys:
            self._findings.skip(f"That every record on chain {chain.name} is in an account: an export has no link keys")
        self._compare()
        self._check_sums()
        context.report.accounts += sum_accounts(work, chain.name, _BILLABLE, context.period)

    def _add(self, transaction: FinalTransaction) -> None:
        sender, own = transaction.sender, self._context.files.name
        if transaction.kind is Kind.STATEMENT:
            *_, digest = msgspec.msgpack.decode(transaction.items[0], type=tuple[str, int, int, bytes])
            self._signers[digest].add(sender)
        if transaction.kind is not Kind.RECORDS or (sender != own and sender not in self._first_days):
            return
        read_ms = self._scope.read_ms(shifts=2)
        pairs = [
            (describe_record(record, "", f"{transaction.tx_id}/{index}", transaction.block.height), record)
            for index, record in transaction.records()
            if record.setup_ms in read_ms
        ]
        linked = [pair for pair in pairs if pair[1].version in LINKED_VERSIONS]
        for partner in list(self._first_days) if sender == own else [sender]:
            for position, _ in self._references.open(sender, partner, [record for _, record in linked]):
                # The first day may begin in any time zone.
                if linked[position][0].start_ms // DAY_MS > self._first_days[partner]:
                    linked[position][0].partner = partner
        for row, _ in pairs:
            # The figures leave out the partner's record of a call.
            row.is_further = sender != own or None
            self._rows.append(row)
        if len(self._rows) >= LOADED_ROWS:
            self._work.load("record", RecordRow, self._rows)
            self._rows.clear()

    def _compare(self) -> None:
        work, read_ms = self._work, self._scope.read_ms(shifts=2)
        work.db.execute(_SIDES.format(is_read=f"start_ms >= {read_ms.start} AND start_ms < {read_ms.stop}"))
        work.db.execute("CREATE TABLE chain_record AS SELECT * REPLACE (key_of('', place) AS key) FROM record")
        work.named_in += ["FROM chain_record", "FROM side"]
        ((height, is_rereading),) = work.rows("SELECT min(height), bool_or(reread_height IS NOT NULL) FROM book.about")
        if is_rereading:
            self._findings.outdated = set(self._first_days)
        is_checked = within_sql("coalesce(s.start_ms, r.start_ms)", self._scope.checked)
        for part in work.parts("chain_record", "side"):
            work.report("legs", _DIFFERENCES.format(height=height, part=part, is_checked=is_checked))
        self._findings.outdated = set()

    def _check_sums(self) -> None:
        """Compare the stored seconds and amounts of past days with the calls, by each carrier's records."""
        query = f"""SELECT partner, start_ms // {DAY_MS}, is_ours, is_incoming, coalesce(currency, ''),
            sum(seconds_of(talk_ms)), coalesce(sum(units), 0) FROM side WHERE NOT is_duplicate GROUP BY ALL"""
        expected = defaultdict[tuple[str, int], Counter[tuple[object, ...]]](Counter)
        for partner, day, *group, seconds, units in self._work.rows(query):
            expected[partner, day].update({(*group, "seconds"): seconds, (*group, "units"): units})
        for partner, day, groups in read_stored_sums(self._work, self._scope):
            stored, own_side = Counter[tuple[object, ...]](), int(self._context.files.name > partner)
            for each in groups:
                for side, (_, seconds, units) in enumerate(each.by_side()):
                    group = [side == own_side, each.is_incoming, each.currency]
                    stored.update({(*group, "seconds"): seconds, (*group, "units"): units})
            if stored != expected[partner, day]:
                what = "the stored sums of the day differ from its calls"
                self._findings.fail("sums", f"account {partner}, {date_of(day)}", what)
