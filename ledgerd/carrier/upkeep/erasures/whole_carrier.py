"""Erases a person from a carrier's directory: from the intake and from every chain, closed ones included.

Source: docs/operate/privacy.md, "Erase personal data".
"""

from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated, Final, NamedTuple

import msgspec

from ledger.errors import ConfigError, LedgerError, StoreError
from ledger.storage.durable_files import disk_errors, is_directory, is_present, read_if_present, replace_file
from ledger.texts import Setting
from ledgerd.agent.dead_letters.erasure import ErasedDataTarget, PartyTarget
from ledgerd.agent.sources.erasure.file_erasure import FileErasure
from ledgerd.base.runtime.clock import format_time, now_ms
from ledgerd.base.runtime.count_format import format_count
from ledgerd.base.runtime.keyfile import read_secret
from ledgerd.base.runtime.spool_gap import read_gap
from ledgerd.carrier.billing.books.books_file import BooksFile
from ledgerd.carrier.billing.books.records import Entry, MonthlyFee, Reversal
from ledgerd.carrier.installation.chain_list import find_lost_chains, list_chain_directories
from ledgerd.carrier.installation.directory import Carrier, Chain
from ledgerd.carrier.installation.invoice_checks import StoredChecks
from ledgerd.carrier.mediation.routed_calls.held_calls import HeldCalls, RoutedCall
from ledgerd.carrier.mediation.routed_calls.shared_vaults import shared_vault
from ledgerd.carrier.upkeep.erasures.stored_cdrs import StoredCdrs
from ledgerd.carrier.upkeep.erasures.subject_records import SubjectRecords
from ledgerd.carrier.upkeep.erasures.verification import (
    REPEAT_SHRED_HINT,
    VerificationResult,
    add_open_points,
    verify_erasures,
)
from ledgerd.carrier.upkeep.standby.link import ERASURE_ADVICE, note_erasure, read_standby_link
from ledgerd.cdr.mentions import MentionFinder
from ledgerd.cdr.numbers import normalize_party
from ledgerd.records.partners.call_routes import CallRoute, decode_routes
from ledgerd.records.vault.call_destinations import read_lrn
from ledgerd.records.vault.erasure import check_request, encode_party
from ledgerd.records.vault.erasure_search import batches_to_read
from ledgerd.records.vault.pair_settings import has_marked_calls
from ledgerd.records.vault.vault import Vault
from ledgerd.records.vault.vault_files import ALL_MONTHS
from ledgerd.setup.config.options import IntakeOptions

PAIR_LINKS_REMAIN: Final = (
    "Pair links remain for ever: a partner can test a Call-ID against your shared calls, and also a number on a trunk "
    "with --changes-call-ids"
)
NOT_COVERED: Final = (
    "Earlier backups and your platform's own CDRs still contain the data",
    "You and a partner can test a number against your shared calls until you both delete those days' link keys",
)
ACCEPTED_BOOKS_FILE: Final = "books-accepted"
"""Has the number of references and reasons in the books when the operator accepted them as they are."""

EraseHeld = Callable[[Sequence[RoutedCall]], list[RoutedCall]]
EraseTrunks = Callable[[Path, MentionFinder, bool], int]
"""Erases trunks from the database in a settlement directory, unless it is a dry run, and returns their number."""


class RatedNumber(NamedTuple):
    """What the vault has of the numbers that price a call, in international form without the plus."""

    dialled: str
    lrn: str | None
    """None unless the number is ported."""


class ErasedCalls(NamedTuple):
    """The records of a person, each as ``TX_ID/INDEX``."""

    as_callee: list[str]
    as_caller: list[str]
    numbers: dict[str, RatedNumber]
    """Of those whose called number the vault has."""


KeepPrices = Callable[[ErasedCalls], None]
"""Has the own accounts keep what prices some calls. Raises LedgerError."""


class ErasureRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A request to erase one person."""

    subject: Annotated[str, msgspec.Meta(max_length=256)]
    """A telephone number or SIP address."""
    reason: str = ""
    """Required, except for a dry run. It is kept in each vault's log, so it must not contain the subject."""
    dry_run: bool = False
    """Only count what would be erased."""


class ErasedData(msgspec.Struct, frozen=True):
    """What was erased from the intake or from one chain."""

    place: str
    """``intake``, ``chain NAME`` or ``watch NAME``; on a standalone node, ``node``."""
    records: int = 0
    held_calls: int = 0
    """Calls that were held in case one of their trunks is assigned."""
    waiting_calls: int = 0
    """Calls that were waiting for a partner's chain or agreement, and are now never billed."""
    dead_letters: int = 0
    trunks: int = 0
    """Trunks whose names contain the subject."""
    on_hold: int = 0
    """Records, calls and dead letters that remain because of a dispute hold."""
    invoice_checks: int = 0
    """Checks of a supplier's file whose findings and dispute package mention the subject."""
    files: int = 0
    """Files that a watch has read and kept."""


class ErasureReport(msgspec.Struct):
    """The result of an erasure, and of its verification."""

    subject: str
    """The subject as it was understood."""
    dry_run: bool
    searched: int = 0
    """The number of vaults that were searched."""
    erased: list[ErasedData] = []
    """The places that had data."""
    left: list[str] = []
    """Data that remains, and places that could not be searched. The erasure is complete if this is empty."""
    uncertain: list[str] = []
    """What the verification could not decide, and the details of dispute holds."""
    notes: list[str] = []
    """What a person has to judge or do."""


class Place(NamedTuple):
    """A vault of the carrier, and the spool that belongs to it."""

    chain: str
    """Empty for the intake."""
    vault: Path
    secret: Path
    spool: Path
    has_run: bool = False
    """Whether the vault must exist."""
    label: str = "intake"
    """Its name if it belongs to no chain."""

    @property
    def name(self) -> str:
        """What it is called in reports."""
        return f"chain {self.chain}" if self.chain else self.label

    @property
    def settlement(self) -> Path:
        """A chain's settlement directory."""
        return self.spool.with_name("settlement")


def _read_rated_number(vault: Vault, record_key: bytes, callee: bytes, routes: str) -> RatedNumber:
    route = next(iter(decode_routes(routes)), CallRoute(""))
    rated = route.renumbering.apply(callee) if route.renumbering else callee
    lrn = read_lrn(vault, record_key, route)
    dialled = rated[1:].decode("utf-8", "replace") if rated.startswith(b"+") else ""
    return RatedNumber(dialled, lrn and lrn.removeprefix("+"))


def _read_calls(vault: Vault, spellings: Sequence[str]) -> ErasedCalls:
    """Return a person's records that are on the chain. Raises StoreError."""
    by_spelling = vault.calls_of_each(spellings, ALL_MONTHS)
    by_number = {record.number: record for records in by_spelling.values() for record in records}
    names = set(map(encode_party, spellings))
    calls = ErasedCalls([], [], {})
    # A busy number has calls in every segment.
    for numbers in batches_to_read(sorted(by_number)):
        rows = vault.find_by_number([by_number[number] for number in numbers])
        routes, callees = vault.routes_and_callees(list(rows))
        for record_key, row in rows.items():
            if row.tx_id is not None:
                places = calls.as_callee if callees.get(record_key) in names else calls.as_caller
                places.append(f"{row.tx_id.hex()}/{row.index}")
                if callee := callees.get(record_key):
                    calls.numbers[places[-1]] = _read_rated_number(vault, record_key, callee, routes[record_key])
    return calls


def accept_books(carrier: Carrier) -> None:
    """Accept that the present books keep their texts, which then no longer fail an erasure. Raises StoreError."""
    file = carrier.path / ACCEPTED_BOOKS_FILE
    with disk_errors(file):
        replace_file(file, b"%d\n" % len(_texts_in_books(carrier)))


def _texts_in_books(carrier: Carrier) -> list[str]:
    """Return the reference or reason of each record that has one, in the order of the log. Raises StoreError."""
    log = BooksFile(carrier.path).read().log
    with_text = (record for record in log if isinstance(record, Entry | MonthlyFee | Reversal))
    return [record.reason if isinstance(record, Reversal) else record.reference for record in with_text]


def _search_books(carrier: Carrier, finder: MentionFinder, report: ErasureReport) -> None:
    """Report the references and reasons in the books that contain the subject."""
    try:
        texts = _texts_in_books(carrier)
        stored = (read_if_present(carrier.path / ACCEPTED_BOOKS_FILE) or b"").strip()
    except StoreError as error:
        report.left.append(f"books: could not be searched: {error.what}")
        return
    places = [place for place, text in enumerate(texts) if finder.find(text.encode())]
    if not places:
        return
    references = format_count(len(places), "reference")
    retained = f"The books retain the subject in {references}, because their entries cannot be changed"
    if stored.isdigit() and places[-1] < int(stored):
        report.notes.append(retained)
    else:
        report.left.append(f"{retained}. To accept that for all present entries, add --accept-books")


def places_of(carrier: Carrier) -> list[Place]:
    """Return a carrier's vaults in the order in which calls pass them."""
    intake = Place("", carrier.spool / "vault", carrier.secret, carrier.spool, carrier.has_run)
    # Not ``carrier.chains()``: a chain that has lost its settings still has its vault.
    lost = find_lost_chains(carrier.path)
    chains = [Chain(carrier, name) for name in (*list_chain_directories(carrier.path), *lost)]
    return [
        intake,
        *(
            Place(each.name, each.data / "vault", each.member_secret, each.spool, each.has_run or each.name in lost)
            for each in chains
        ),
    ]


@dataclass(slots=True)
class CarrierErasure:
    """One erasure, which visits each place once. Its methods block."""

    home: Path
    request: ErasureRequest
    platform: IntakeOptions
    report: ErasureReport
    own_chains: Collection[str] = ()
    keep_prices: KeepPrices = lambda _: None

    @classmethod
    def without_billing(cls, home: Path, platform: IntakeOptions, request: ErasureRequest) -> CarrierErasure:
        """Check a request. Raises ConfigError."""
        party = normalize_party(request.subject.strip(), platform.region)
        if not (request.reason or request.dry_run):
            raise ConfigError("a reason is required", where=Setting("reason"))
        check_request(party, request.reason or "dry run")
        if not any(character.isdigit() or character == "@" for character in party):
            raise ConfigError("invalid subject", where="subject", expected="a telephone number or SIP address")
        report = ErasureReport(party, request.dry_run)
        if not party.startswith(("+", "sip:")):
            report.notes.append(
                f"{party} was searched for as it is written. For its other notations, enter it with + and the "
                "country code"
            )
        return cls(home, request, platform, report)

    @classmethod
    def begin(
        cls, carrier: Carrier, platform: IntakeOptions, request: ErasureRequest, keep_prices: KeepPrices
    ) -> CarrierErasure:
        """Check a request, and search the carrier's settings and books. Raises ConfigError."""
        erasure = cls.without_billing(carrier.path, platform, request)
        finder = erasure.finder
        for file in (carrier.trunks, carrier.agent_config):
            if is_present(file) and finder.find(file.read_bytes()):
                erasure.report.notes.append(f"The settings in {file.name} contain the subject, and were not changed")
        _search_books(carrier, finder, erasure.report)
        erasure.own_chains = [carrier.own_chain.name, *(chain.path.name for chain in carrier.former_chains())]
        erasure.keep_prices = keep_prices
        return erasure

    def visit_watches(self) -> None:
        """Erase from the watched files. Call it before the first place, to which their CDRs may move meanwhile."""
        files = FileErasure(self.finder, is_dry_run=self.request.dry_run)
        try:
            files.visit(self.platform.watch)
        except ConfigError as error:
            files.left.append(f"watched files: could not be searched: {error.sentence()}")
        self.report.erased += [ErasedData(f"watch {name}", files=count) for name, count in files.erased.items()]
        self.report.left += files.left
        self.report.notes += files.notes

    def visit_files(self, place: Place) -> None:
        """Erase from a place that nothing else has open."""
        database = place.vault / "vault.sqlite"
        try:
            with disk_errors(database):
                has_vault = is_present(database) and any(
                    file.stat().st_size for file in place.vault.glob(f"{database.name}*")
                )
            # Opening it would create a new vault, which has nobody.
            if not has_vault:
                if place.has_run or any(place.vault.glob("keys-*")):
                    self._fail(place, StoreError("the file is missing", where=str(database)))
                return
            with shared_vault(place.vault, read_secret(place.secret)) as vault:
                self._erase(place, vault, lambda calls: HeldCalls(vault).erase(calls), is_running=False)
        except LedgerError as error:
            self._fail(place, error)

    def visit_running(self, place: Place, vault: Vault, erase_held: EraseHeld) -> None:
        """Erase from a place whose agent or router is running in this process."""
        try:
            self._erase(place, vault, erase_held, is_running=True)
        except LedgerError as error:
            self._fail(place, error)

    def visit_settlement(self, place: Place, erase_trunks: EraseTrunks) -> None:
        """Erase from a chain's settlement database, which nothing has open, after its vault."""
        if place.has_run and not is_directory(place.settlement):
            self.report.uncertain.append(f"{place.name}, settlement: not checked because {place.settlement} is missing")
            return
        try:
            trunks = erase_trunks(place.settlement, self.finder, self.request.dry_run)
        except LedgerError as error:
            self._fail(place, error)
            return
        if trunks:
            erased = self.report.erased
            data = erased.pop() if erased and erased[-1].place == place.name else ErasedData(place.name)
            erased.append(msgspec.structs.replace(data, trunks=max(trunks, data.trunks)))

    @property
    def finder(self) -> MentionFinder:
        """What finds the person in a text."""
        return MentionFinder(self.report.subject, self.platform.region)

    def tell_standby(self) -> None:
        """Note that the standby must receive what was erased. Call it after the last place."""
        if self.report.erased and not self.request.dry_run:
            has_trunks = any(place.trunks for place in self.report.erased)
            try:
                note_erasure(self.home, now_ms(), has_changed_database=has_trunks)
            except LedgerError as error:
                self.report.left.append(f"standby: may still have the data: {error.sentence()}")

    def finish(self) -> ErasureReport:
        """Return the report."""
        # ``tell_standby`` reports a link that cannot be read.
        with suppress(LedgerError):
            link = read_standby_link(self.home)
            if link is not None and link.lacks_erasure:
                erasure = f"the erasure of {format_time(link.erased_ms)}"
                # A dry run cannot tell whether that erasure was this person's.
                lines = self.report.uncertain if self.request.dry_run else self.report.left
                lines.append(f"standby: has not received {erasure} yet. {ERASURE_ADVICE}")
        if self.report.erased and not self.request.dry_run:
            self.report.notes += NOT_COVERED
        return self.report

    def _fail(self, place: Place, error: LedgerError) -> None:
        problem = f"{place.name}: could not be searched: {error.sentence()}"
        self.report.left.append(f"{problem}; fix this, and {REPEAT_SHRED_HINT}")

    def _keep_prices(self, vault: Vault, spellings: Sequence[str]) -> None:
        """Keep the prices of the person's calls. The erasure goes on if that fails. Raises StoreError."""
        calls = _read_calls(vault, spellings)
        try:
            self.keep_prices(calls)
        except LedgerError as error:
            self.report.notes.append(f"The prices of the person's unbilled calls could not be kept: {error.sentence()}")

    def _erase_checks(self, place: Place) -> int:
        checks = StoredChecks(place.settlement)
        return checks.erase(self.finder, lambda: read_secret(place.secret), is_dry_run=self.request.dry_run)

    def _erase(self, place: Place, vault: Vault, erase_held: EraseHeld, *, is_running: bool) -> None:
        report = self.report
        party = self.report.subject
        region = self.platform.region
        with disk_errors(place.spool):
            spool = place.spool if is_present(place.spool / "FORMAT") else None
        cdrs = StoredCdrs.beside(vault, spool, self.platform, is_running=is_running)
        target = PartyTarget(party)
        found = SubjectRecords.find(vault, party, region)
        calls, kept_calls = cdrs.find_held_calls(target, vault)
        if self.request.dry_run:
            records, on_hold = found.preview()
            letters = cdrs.find(target)
            unfinished = cdrs.count_incomplete_calls(target, vault) + cdrs.count_mirrored_calls(target)
            if unfinished := unfinished + cdrs.count_spooled_cdrs(target):
                report.left.append(f"{place.name}: CDRs that are not recorded yet cannot be erased ({unfinished})")
            result = VerificationResult()
            add_open_points(found, result)
            if closed := cdrs.count_closed_letters(target):
                result.add("dead letters", closed, "closed letter", REPEAT_SHRED_HINT)
            if letters.undecided:
                result.open.append(f"dead letters: some are unreadable: {', '.join(letters.undecided)}")
        else:
            if place.chain in self.own_chains and found.spellings:
                self._keep_prices(vault, found.spellings)
            calls = erase_held(calls) if calls else []
            letters = cdrs.shred(target, now_ms())
            # Also if only calls were deleted: this logs the request, and empties the write-ahead log.
            done = found.erase(self.request.reason, now_ms()) if found.exist or calls or letters.shredded else None
            after = SubjectRecords.find(vault, party, region, found.search)
            records, on_hold = (done.records, max(done.held, after.kept)) if done else (0, after.kept)
            erased = ErasedDataTarget(vault.erasure.logged_erasures(), party, includes_later=True)
            result = verify_erasures(vault, cdrs, after, erased)
        report.left += [f"{place.name}, {line}" for line in result.wrong]
        report.uncertain += [f"{place.name}, {line}" for line in result.open]
        if (gap := read_gap(place.spool)) is not None and gap.lost_file:
            what = f"{gap.lost_file} was lost or replaced; {REPEAT_SHRED_HINT} if you put it back"
            report.uncertain.append(f"{place.name}, vault: {what}")
        if on_hold := on_hold + kept_calls + len(letters.held):
            report.left.append(f"{place.name}: a dispute hold keeps {format_count(on_hold, 'call')}")
        waiting = sum(bool(call.waits_for) for call in calls)
        data = ErasedData(
            place.name,
            records=records,
            held_calls=len(calls) - waiting,
            waiting_calls=waiting,
            dead_letters=len(letters.shredded),
            trunks=found.trunks,
            on_hold=on_hold,
            invoice_checks=self._erase_checks(place) if place.chain else 0,
        )
        report.searched += 1
        if records and has_marked_calls(vault):
            report.notes.append(PAIR_LINKS_REMAIN)
        if data != ErasedData(place.name):
            report.erased.append(data)
