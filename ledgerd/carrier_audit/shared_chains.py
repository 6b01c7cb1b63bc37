"""Audits the accounts on a chain with partners: the database must have each record once, at the agreed price.

The partner checks the pairing of records and each statement by its own records before it signs.
"""

# ruff: noqa: S608 - the SQL is made of constants

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from itertools import chain, groupby
from operator import itemgetter
from typing import Any, Final

import msgspec

from ledger.transaction import Kind
from ledger.util.time_units import DAY_MS
from ledgerd.carrier_audit.chains import LINKED_VERSIONS, FinalTransaction
from ledgerd.carrier_audit.context import AuditContext
from ledgerd.carrier_audit.corrections import CORRECTION_DAYS_MAX, TALK_MS_MAX
from ledgerd.carrier_audit.figures import Change, describe_correction, describe_shift, sum_accounts, sum_records
from ledgerd.carrier_audit.letters import Mail
from ledgerd.carrier_audit.pricing.agreed_rates import AgreedTerms, read_agreements
from ledgerd.carrier_audit.record_rows import INCOMING, RecordRow
from ledgerd.carrier_audit.records import describe_record
from ledgerd.carrier_audit.references import References
from ledgerd.carrier_audit.scope import Scope, within_sql
from ledgerd.carrier_audit.sources import ChainFiles
from ledgerd.carrier_audit.steps import CORRECTION_TAG, SHIFT_TAG, Correction, CorrectionKind, TimeShift
from ledgerd.carrier_audit.sums import read_stored_sums
from ledgerd.carrier_audit.units import date_of, format_amount, format_time
from ledgerd.carrier_audit.workspace import LOADED_ROWS, Workspace

FIRST_READABLE_FORMAT: Final = 5
"""Of a settlement database. That of a closed chain keeps its format."""


class _Corrected(msgspec.Struct, gc=False):
    partner: str
    place: str
    is_ours: bool
    talk_ms: int | None


class _Correspondent(msgspec.Struct, gc=False):
    """A partner all of whose messages were read."""

    partner: str
    has_shifts: bool


_SIDES: Final = f"""CREATE TABLE side AS
WITH every AS (
    SELECT partner, true AS is_ours, record_ours AS place, talk_ms_ours AS talk_ms, price_ours AS price, start_ms,
        start_ms AS own_start_ms, direction, product, prefix, currency, outcome = 'duplicate' AS is_duplicate,
        is_corrected FROM book.settled WHERE record_ours IS NOT NULL
    UNION ALL SELECT partner, false, record_theirs, talk_ms_theirs, price_theirs, start_ms, NULL, direction, product,
        prefix, currency, outcome = 'duplicate', is_corrected FROM book.settled WHERE record_theirs IS NOT NULL
    UNION ALL SELECT partner, is_ours, place, talk_ms, price, start_ms, start_ms, direction, product, prefix, currency,
        coalesce(standing = 'repeat', false), is_corrected FROM book.record WHERE standing IS DISTINCT FROM 'paired'
)
SELECT *, key_of('', place) AS key, units_of(price) AS units, coalesce(direction = '{INCOMING}', false) AS is_incoming
FROM every WHERE {{is_read}} ORDER BY key"""
_PAIRS: Final = """
SELECT key, coalesce(s.partner, r.partner) AS partner, CASE
        WHEN r.key IS NULL THEN fault('the call has no record on the chain')
        WHEN s.key IS NULL THEN if(r.partner <> '' AND r.height <= {height}, fault('the record is in no account'), NULL)
        WHEN s.is_ours = coalesce(r.is_further, false) THEN fault('the record is booked as that of the other carrier')
        WHEN s.is_duplicate OR s.is_corrected AND has_shifts IS NULL THEN NULL
        WHEN s.talk_ms IS DISTINCT FROM coalesce(c.talk_ms, r.talk_ms) THEN difference(
            'the duration differs from the record',
            duration_text(coalesce(c.talk_ms, r.talk_ms)), duration_text(s.talk_ms))
        WHEN s.own_start_ms <> r.start_ms AND NOT (s.is_corrected AND has_shifts)
            THEN difference('the start differs from the record', time_text(r.start_ms), time_text(s.own_start_ms))
    END AS found,
    s.is_ours AND NOT s.is_duplicate AND (s.talk_ms > 0 OR s.units > 0) AS is_priced, s.is_incoming,
    coalesce(s.product, '') AS product, s.prefix, coalesce(r.origin, 0) AS origin, s.start_ms,
    coalesce(r.answer_ms, r.start_ms) + s.start_ms - r.start_ms AS answer_ms, seconds_of(s.talk_ms) AS seconds, s.units,
    s.currency
FROM (FROM chain_record WHERE {part}) r FULL JOIN (FROM side WHERE {part}) s USING (key)
    LEFT JOIN (SELECT * EXCLUDE (key) FROM corrected) c
        ON c.partner = s.partner AND c.place = s.place AND c.is_ours = s.is_ours
    LEFT JOIN correspondent ON correspondent.partner = s.partner
WHERE {is_checked}"""
_REPEATED: Final = """SELECT key, partner, difference('the record is in several calls', 1, count(*)) AS found
    FROM side WHERE {part} GROUP BY key, partner HAVING count(*) > 1"""
_PRICED: Final = """SELECT partner, key, is_incoming, product, prefix, origin, start_ms, answer_ms, seconds, units,
    currency FROM pair WHERE is_priced AND found IS NULL ORDER BY partner"""
_BILLABLE: Final = "SELECT *, NULL::BOOLEAN AS is_open FROM side WHERE is_ours AND NOT is_duplicate"


class SharedChainAudit:
    """Audits one chain with partners.

    Attributes:
        mail: the messages on it, once it is read.
    """

    def __init__(self, context: AuditContext, files: ChainFiles, work: Workspace) -> None:
        self._context, self._chain, self._work, self._findings = context, files, work, context.findings
        self._own, self._scope, self._references = context.files.name, Scope.of(context.period), References(files)
        self.mail, self._rows, self._first_days = Mail(files, self._own), list[RecordRow](), dict[str, int]()
        for (partner, _), day in self._references.days.items():
            self._first_days[partner] = min(day, self._first_days.get(partner, day))

    def run(self) -> None:
        """Verify the chain, and compare it with the database."""
        context, files, work = self._context, self._chain, self._work
        summary = context.read_chain(files, self._add, self.mail.add)
        work.load("record", RecordRow, self._rows)
        if summary is None:
            return
        context.report.records.append(sum_records(work, files.name, context.period))
        if files.database.exists():
            work.attach(files.database)
        if not files.database.exists() or work.value("SELECT min(format) FROM book.about") < FIRST_READABLE_FORMAT:
            if self.mail.accepted:
                self._findings.skip(f"The calls on chain {files.name}: its database is missing or has an early format")
            return
        self._findings.skip(f"On chain {files.name}: destinations, directions, duplicates, and what statements bill")
        if self.mail.unreadable:
            self._findings.skip(f"On chain {files.name}: corrections, and that no record is left out, for lack of keys")
        self._findings.outdated = set(self._find_outdated())
        self._compare()
        self._check_prices()
        self._check_sums()
        self._findings.outdated = set()
        context.report.accounts += sum_accounts(work, files.name, _BILLABLE, context.period)

    def _add(self, transaction: FinalTransaction) -> None:
        sender, read_ms = transaction.sender, self._scope.read_ms(shifts=2)
        if transaction.kind is not Kind.RECORDS or (sender != self._own and sender not in self._first_days):
            return
        pairs = [
            (describe_record(record, "", f"{transaction.tx_id}/{index}", transaction.block.height), record)
            for index, record in transaction.records()
            if record.setup_ms in read_ms
        ]
        linked = [pair for pair in pairs if pair[1].version in LINKED_VERSIONS]
        for partner in self._first_days if sender == self._own else [sender]:
            for position, reference in self._references.open(sender, partner, [record for _, record in linked]):
                row = linked[position][0]
                # The first day may begin in any time zone.
                row.partner = partner if row.start_ms // DAY_MS > self._first_days[partner] else ""
                row.origin = reference.origin
        for row, _ in pairs:
            # The figures leave out the partner's record of a call.
            row.is_further = sender != self._own or None
            self._rows.append(row)
        if len(self._rows) >= LOADED_ROWS:
            self._work.load("record", RecordRow, self._rows)
            self._rows.clear()

    def _find_outdated(self) -> Iterator[str]:
        """Yield the partners with an agreement or a correction that the database has not applied."""
        applied = set(self._work.rows("SELECT partner, key FROM book.applied"))
        yield from (partner for (partner,) in self._work.rows("SELECT partner FROM book.reread"))
        for partner, offers in self.mail.accepted.items():
            corrections = (letter.tx_id for letter, _ in self.mail.account_parts(partner, CORRECTION_TAG))
            if any((partner, key) not in applied for key in (offers[-1].terms.hex(), *corrections)):
                yield partner

    def _read_corrections(self, partner: str) -> Iterator[_Corrected]:
        """Yield the present duration of each corrected record, and add all corrections to the report."""
        latest, period = dict[tuple[str, bool], int | None](), self._context.period
        for letter, part in self.mail.account_parts(partner, CORRECTION_TAG, SHIFT_TAG):
            change = (
                msgspec.convert(part, Correction) if part[0] == CORRECTION_TAG else msgspec.convert(part, TimeShift)
            )
            what = (
                describe_shift(change, period) if isinstance(change, TimeShift) else describe_correction(change, period)
            )
            if what:
                actor = f"{change.actor} at {letter.sender}"
                self._context.report.changes.append(Change(format_time(letter.time_ms), actor, partner, what))
            if isinstance(change, TimeShift) or change.kind is CorrectionKind.REDIRECT:
                continue
            for record in change.records if 0 <= change.last_day - change.first_day < CORRECTION_DAYS_MAX else ():
                durations = {CorrectionKind.WITHDRAW: 0, CorrectionKind.CORRECT: min(record.value, TALK_MS_MAX)}
                latest[record.place, letter.sender == self._own] = durations.get(change.kind)
        return (_Corrected(partner, place, is_ours, talk_ms) for (place, is_ours), talk_ms in latest.items())

    def _compare(self) -> None:
        work, read_ms = self._work, self._scope.read_ms(shifts=2)
        readable = [partner for partner in self._first_days if partner not in self.mail.unreadable]
        shifted = (_Correspondent(name, any(self.mail.account_parts(name, SHIFT_TAG))) for name in readable)
        work.load("correspondent", _Correspondent, shifted)
        work.load("corrected", _Corrected, chain.from_iterable(map(self._read_corrections, readable)))
        work.db.execute(_SIDES.format(is_read=f"start_ms >= {read_ms.start} AND start_ms < {read_ms.stop}"))
        work.db.execute("CREATE TABLE chain_record AS SELECT * REPLACE (key_of('', place) AS key) FROM record")
        work.sort_by_key("chain_record")
        work.named_in += ["FROM chain_record", "FROM side"]
        height = work.value("SELECT coalesce(min(height), 0) FROM book.about")
        is_checked = within_sql("coalesce(s.start_ms, r.start_ms)", self._scope.checked)
        for part in work.parts("chain_record", "side"):
            work.fill("pair", _PAIRS.format(height=height, part=part, is_checked=is_checked))
            work.report("legs", _REPEATED.format(part=part))
        work.report("legs", "SELECT key, partner, found FROM pair")

    def _check_prices(self) -> None:
        """Price the carrier's own records by the agreed decks."""
        unknown = 0
        for partner, calls in groupby(chain.from_iterable(self._work.stream(_PRICED)), itemgetter(0)):
            agreements = [] if partner in self.mail.unreadable else read_agreements(self.mail, self._own, partner)
            unknown += sum(not self._check_price(agreements, call) for call in calls)
        what = f"On chain {self._chain.name}: prices after a rate notice, or whose rates or numbers cannot be read"
        self._findings.skip(what, unknown)

    def _check_price(self, agreements: Sequence[AgreedTerms], call: tuple[Any, ...]) -> bool:
        """Return whether the price of a call could be checked."""
        partner, key, is_incoming, product, prefix, origin, start_ms, answer_ms, seconds, units, currency = call
        side = int((self._own > partner) == is_incoming)
        terms = next((each for each in agreements if each.start_ms <= start_ms), None)
        if terms is None or not prefix or terms.noticed_ms.get((side, product), answer_ms + 1) <= answer_ms:
            return False
        deck = terms.decks.get((side, product))
        rate = deck.find(prefix.lstrip("0"), origin, answer_ms) if deck else None
        due = format_amount(rate.charge(seconds, terms.rounding) if rate else None, terms.currencies[side])
        if due != (stored := format_amount(units, currency)):
            what = "the price does not follow from the agreed rates"
            self._work.fail("prices", key, partner, what, expected=due, actual=stored)
        return True

    def _check_sums(self) -> None:
        """Compare the stored seconds and amounts of past days with the calls, by each carrier's records."""
        query = f"""SELECT partner, start_ms // {DAY_MS}, is_ours, is_incoming, coalesce(currency, ''),
            sum(seconds_of(talk_ms)), coalesce(sum(units), 0) FROM side WHERE NOT is_duplicate GROUP BY ALL"""
        expected = defaultdict[tuple[str, int], Counter[tuple[object, ...]]](Counter)
        for partner, day, *group, seconds, units in self._work.rows(query):
            expected[partner, day].update({(*group, "seconds"): seconds or 0, (*group, "units"): units})
        for partner, day, groups in read_stored_sums(self._work, self._scope):
            stored, own_side = Counter[tuple[object, ...]](), int(self._own > partner)
            for each in groups:
                for side, (_, seconds, units) in enumerate(each.by_side()):
                    group = [side == own_side, each.is_incoming, each.currency]
                    stored.update({(*group, "seconds"): seconds, (*group, "units"): units})
            if stored != expected[partner, day]:
                what = "the stored sums of the day differ from its calls"
                self._findings.fail("sums", f"account {partner}, {date_of(day)}", what, partner=partner)
