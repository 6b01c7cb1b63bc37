"""Audits the accounts on a chain with partners: each record must be in the database and on the statements once."""

# ruff: noqa: S608 - the SQL is made of constants

from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping
from contextlib import closing, nullcontext
from typing import Final

from ledger.storage.durable_files import is_present
from ledger.transaction import Kind
from ledger.util.time_units import DAY_MS
from ledgerd.carrier.audit.chains import LINKED_VERSIONS, FinalTransaction
from ledgerd.carrier.audit.context import AuditContext
from ledgerd.carrier.audit.figures import sum_accounts, sum_records
from ledgerd.carrier.audit.pricing.destinations import VaultReader
from ledgerd.carrier.audit.record_rows import RecordRow
from ledgerd.carrier.audit.records import describe_record
from ledgerd.carrier.audit.references import References
from ledgerd.carrier.audit.scope import Scope, within_sql
from ledgerd.carrier.audit.shared.agreed_rates import read_agreements
from ledgerd.carrier.audit.shared.billed_periods import SharedAccount, check_billed_periods
from ledgerd.carrier.audit.shared.calls import PartnerState, check_agreed_prices, compare_records
from ledgerd.carrier.audit.shared.changes import (
    Amendment,
    Shift,
    list_changes,
    read_amendments,
    read_corrections,
    read_shifts,
)
from ledgerd.carrier.audit.shared.letters import Mail, ReportedPrice
from ledgerd.carrier.audit.sources import ChainFiles
from ledgerd.carrier.audit.sums import read_stored_sums
from ledgerd.carrier.audit.units import date_of
from ledgerd.carrier.audit.workspace import LOADED_ROWS, Workspace

FIRST_READABLE_FORMAT: Final = 5
"""Of a settlement database. That of a closed chain keeps its format."""
_BILLABLE: Final = """SELECT side.*, if(is_valued, coalesce(is_open, true), NULL) AS is_open
    FROM side LEFT JOIN (SELECT key, partner, is_open FROM dated) USING (key, partner)
        LEFT JOIN (SELECT partner, tolerance_ms IS NOT NULL AS is_valued FROM account) USING (partner)
    WHERE is_ours AND NOT is_duplicate"""
_VOID: Final = """SELECT key FROM record WHERE is_further OR talk_ms > 0 AND place IN (
    SELECT place FROM side WHERE is_ours AND (is_duplicate OR is_corrected AND talk_ms = 0))"""
"""The partner's records are no further sides of ours."""
_OURS: Final = "SELECT partner, currency, is_open, is_matched, unnest(ours) FROM dated WHERE ours.is_answered"
_UNPROVEN: Final = {
    "prices, duplicates, corrections, statements, and that no record is left out, for lack of keys": """
        SELECT * FROM side WHERE is_ours AND NOT is_duplicate AND talk_ms > 0
            AND partner NOT IN (SELECT partner FROM account WHERE tolerance_ms IS NOT NULL)""",
    "the prices of calls whose link keys were deleted": """SELECT * FROM side JOIN account USING (partner)
        WHERE is_ours AND NOT is_duplicate AND talk_ms > 0 AND start_ms < keys_from_ms AND tolerance_ms IS NOT NULL""",
    "the destinations of calls whose number was erased, or was not read from the vault": (
        f"{_OURS} AND NOT ours.has_number"
    ),
    "the routes of open calls and how their records are paired, which the partner checks before it signs": (
        f"{_OURS} AND is_open"
    ),
    "the prices that the partner has reported for calls that only it has recorded": (
        "SELECT currency, unnest(theirs) FROM call WHERE ours IS NULL AND theirs.units > 0"
    ),
}


class SharedChainAudit:
    """Audits one chain with partners.

    Attributes:
        mail: the messages on it, once it is read.
    """

    def __init__(self, context: AuditContext, files: ChainFiles, work: Workspace) -> None:
        self._context = context
        self._chain = files
        self._work = work
        self._findings = context.findings
        self._own = context.files.name
        self._scope = Scope.of(context.period)
        self._references = References(files)
        self.mail = Mail(files, self._own)
        self._rows = list[RecordRow]()
        self._first_days = dict[str, int]()
        for (partner, _), day in self._references.days.items():
            self._first_days[partner] = min(day, self._first_days.get(partner, day))
        self._vault: VaultReader | None = None

    def run(self) -> None:
        """Verify the chain, and compare it with the database."""
        context = self._context
        files = self._chain
        work = self._work
        if context.uses_vault and files.has_vault:
            self._vault = VaultReader(files, work.folder / "vault", self._references, self._findings)
        with closing(self._vault) if self._vault else nullcontext():
            summary = context.read_chain(files, self._add, self._add_mail)
        work.load("record", RecordRow, self._rows)
        if summary is None:
            return
        if is_present(files.database):
            work.attach(files.database)
        if not is_present(files.database) or work.value("SELECT min(format) FROM book.about") < FIRST_READABLE_FORMAT:
            if self.mail.accepted:
                self._findings.skip(f"The calls on chain {files.name}: its database is missing or has an early format")
            context.report.records.append(sum_records(work, files.name, context.period, "SELECT 0 WHERE false"))
            return
        accounts = self._load_accounts()
        self._findings.outdated = set(self._find_outdated(accounts))
        compare_records(work, files.name, self._scope)
        check_agreed_prices(work, self._own, {partner: each.agreements for partner, each in accounts.items()})
        self._check_sums()
        check_billed_periods(work, files.name, accounts, self._scope)
        self._findings.outdated = set()
        for what, calls in _UNPROVEN.items():
            in_period = f"FROM ({calls}) WHERE {within_sql('start_ms', context.period)}"
            work.skip_calls(f"On chain {files.name}: {what}", in_period)
        context.report.accounts += sum_accounts(work, files.name, _BILLABLE, context.period)
        context.report.records.append(sum_records(work, files.name, context.period, _VOID))

    def _add(self, transaction: FinalTransaction) -> None:
        sender = transaction.sender
        read_ms = self._scope.read_ms(shifts=2)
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
                row.partner = partner
                row.origin = reference.origin
                row.call_key = reference.call_key
                row.number_key = reference.number_key
        if self._vault is not None and sender == self._own:
            self._vault.describe(sender, [pair for pair in linked if pair[0].partner])
        for row, _ in pairs:
            # The figures leave out the partner's record of a call.
            row.is_further = sender != self._own or None
            self._rows.append(row)
        if len(self._rows) >= LOADED_ROWS:
            self._work.load_in_background("record", RecordRow, self._rows)
            self._rows.clear()

    def _add_mail(self, transaction: FinalTransaction) -> None:
        self.mail.add(transaction)
        if len(self.mail.reported) >= LOADED_ROWS:
            self._work.load_in_background("reported", ReportedPrice, self.mail.reported)
            self.mail.reported.clear()

    def _load_accounts(self) -> dict[str, SharedAccount]:
        """Fill the tables with what the messages say; return the accounts whose agreements can be read."""
        work = self._work
        mail = self.mail
        accounts = dict[str, SharedAccount]()
        states = list[PartnerState]()
        readable = [partner for partner in self._first_days if partner not in mail.unreadable]
        for partner, key_day in self._first_days.items():
            agreements = read_agreements(mail, self._own, partner) if partner in readable else []
            first_ms = min((terms.start_ms for terms in agreements), default=0)
            has_all_keys = bool(agreements) and all(terms.first_day >= key_day for terms in agreements)
            keys_from_day = max(0 if has_all_keys else key_day, mail.forgotten_before(partner))
            # The first day with a key may begin in any time zone.
            keys_from_ms = (keys_from_day + 1) * DAY_MS
            state = PartnerState(
                partner=partner,
                is_readable=partner in readable,
                first_ms=first_ms,
                keys_from_ms=keys_from_ms,
                tolerance_ms=max((terms.tolerance_ms for terms in agreements), default=None),
            )
            states.append(state)
            if agreements:
                side = int(self._own > partner)
                statements = mail.statements_with(partner)
                accounts[partner] = SharedAccount(partner, side, agreements, statements, keys_from_day)
        work.load("account", PartnerState, states)
        work.load("amendment", Amendment, (each for partner in readable for each in read_amendments(mail, partner)))
        work.load("shift", Shift, (each for partner in readable for each in read_shifts(mail, partner)))
        work.load("reported", ReportedPrice, mail.reported)
        for partner in readable:
            self._context.report.changes += list_changes(mail, partner, self._context.period)
        return accounts

    def _find_outdated(self, accounts: Mapping[str, SharedAccount]) -> Iterator[str]:
        """Yield the partners with an agreement, a notice or a correction that the database has not applied."""
        applied = set(self._work.rows("SELECT partner, key FROM book.applied"))
        yield from (partner for (partner,) in self._work.rows("SELECT partner FROM book.reread"))
        for partner, accepted in self.mail.accepted.items():
            agreements = accounts[partner].agreements if partner in accounts else []
            keys = [letter.tx_id for letter, _ in read_corrections(self.mail, partner)]
            keys += (shift.tx_id for shift in read_shifts(self.mail, partner))
            keys += (letter.tx_id for terms in agreements[:1] for letter in terms.notices)
            if accepted and any((partner, key) not in applied for key in (accepted[-1].offer.terms.hex(), *keys)):
                yield partner

    def _check_sums(self) -> None:
        """Compare the stored seconds and amounts of past days with the calls, by each carrier's records."""
        query = f"""SELECT partner, start_ms // {DAY_MS}, is_ours, is_incoming, coalesce(currency, ''),
            sum(seconds_of(talk_ms)), coalesce(sum(units), 0) FROM side WHERE NOT is_duplicate GROUP BY ALL"""
        expected = defaultdict[tuple[str, int], Counter[tuple[object, ...]]](Counter)
        for partner, day, *group, seconds, units in self._work.rows(query):
            expected[partner, day].update({(*group, "seconds"): seconds or 0, (*group, "units"): units})
        for partner, day, groups in read_stored_sums(self._work, self._scope):
            stored = Counter[tuple[object, ...]]()
            own_side = int(self._own > partner)
            for each in groups:
                for side, (_, seconds, units) in enumerate(each.by_side()):
                    group = [side == own_side, each.is_incoming, each.currency]
                    stored.update({(*group, "seconds"): seconds, (*group, "units"): units})
            if stored != expected[partner, day]:
                what = "the stored sums of the day differ from its calls"
                self._findings.fail("sums", f"account {partner}, {date_of(day)}", what, partner=partner)
