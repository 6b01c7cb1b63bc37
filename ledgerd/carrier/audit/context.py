"""What all parts of one audit share, and the report that they fill in."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Literal

import duckdb
import msgspec

from ledger.errors import StoreDamaged
from ledger.genesis import Role
from ledger.state_entries import KeyStatus
from ledgerd.audit.unchecked import Unchecked
from ledgerd.carrier.audit.books import Balance
from ledgerd.carrier.audit.chains import ChainReader, ChainSummary, FinalTransaction, ShowProgress
from ledgerd.carrier.audit.checkpoints import Anchoring
from ledgerd.carrier.audit.evidence import BooksHead, Confirmation, Evidence
from ledgerd.carrier.audit.figures import AccountFigures, Change, Reconciliation, RecordFigures
from ledgerd.carrier.audit.findings import Check, Findings, Problem
from ledgerd.carrier.audit.sources import CarrierFiles, ChainFiles, SourceKind
from ledgerd.carrier.audit.units import Days


class Report(msgspec.Struct, kw_only=True):
    """The result of an audit. docs/audit/carrier-audit.md describes the fields."""

    ok: bool = False
    verdict: Literal["consistent", "failed", "undecided"] = "undecided"
    carrier: str
    source: SourceKind
    period: str
    to_time_ms: int | None = None
    problems: list[Problem] = []
    problem_counts: dict[Check, int] = {}
    undecided: list[str] = []
    evidence: list[Confirmation] = []
    not_checked: list[Unchecked] = []
    exporter_problems: int | None = None
    exporter_not_checked: list[Unchecked] = []
    accounts: list[AccountFigures] = []
    reconciliation: list[Reconciliation] = []
    records: list[RecordFigures] = []
    held_calls: int = 0
    rows: dict[str, int] = {}
    counts: dict[str, int] = {}
    statements: int = 0
    balances: list[Balance] = []
    changes: list[Change] = []
    anchoring: Anchoring | None = None
    chains: list[ChainSummary] = []
    books: BooksHead | None = None


@dataclass(frozen=True)
class AuditContext:
    """One audit.

    Attributes:
        uses_vault: whether destinations are compared with the rated numbers.
        jobs: the processes that verify a chain; None for one on each core.
        submit_keys: the carrier's active public keys on each valid chain that has been read, by name.
    """

    files: CarrierFiles
    period: Days
    evidence: Evidence
    uses_vault: bool
    jobs: int | None
    show: ShowProgress
    findings: Findings
    report: Report
    submit_keys: dict[str, list[bytes]] = field(default_factory=dict)

    def read_chain(self, chain: ChainFiles, *users: Callable[[FinalTransaction], None]) -> ChainSummary | None:
        """Verify a chain, and pass each transaction to some functions; return None if it is invalid."""
        reader = ChainReader(chain, self.findings, self.show, self.jobs, users, [self.evidence.note_block])
        if (summary := reader.read()) is not None:
            self.report.chains.append(summary)
            self.submit_keys[chain.name] = [
                key.public_key
                for key in reader.keys
                if key.member_id == self.files.name and key.roles & Role.SUBMIT and key.standing is KeyStatus.ACTIVE
            ]
        return summary

    @contextmanager
    def reporting_damage(self, check: Check, chain: ChainFiles | None = None) -> Iterator[None]:
        """Make a file that cannot be read a problem, and continue. chain: whose database may be such a file."""
        try:
            yield
        except StoreDamaged as error:
            self.findings.fail(check, self.files.name_of(error.where), error.what, actual=error.actual)
        except FileNotFoundError as error:
            self.findings.fail(check, self.files.name_of(error.filename), "the file is missing")
        except duckdb.Error as error:
            reason = str(error).partition("\n")[0]
            if chain is None or isinstance(error, duckdb.OutOfMemoryException) or ".tmp" in reason:
                self.findings.withhold_verdict(f"the temporary database failed: {reason}")
            elif "database file with" in reason and "version number" in reason:
                self.findings.withhold_verdict(
                    f"DuckDB {duckdb.__version__} cannot read the format of {self.files.name_of(chain.database)}. "
                    "Upgrade the duckdb package, and audit again"
                )
            elif "set lock" in reason:
                self.findings.withhold_verdict("the service is running. Stop it, or use a backup")
            else:
                self.findings.fail(check, self.files.name_of(chain.database), "cannot be read", actual=reason)
