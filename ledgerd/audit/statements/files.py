"""The files in a statement's ZIP archive.

Source: docs/spec/statement-file.md.
"""

import csv
import io
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping
from datetime import UTC, date, datetime
from decimal import Decimal
from hashlib import sha256
from typing import IO, Annotated, Final, Literal

import msgspec

FORMAT: Final = 3
STATEMENT_FILE: Final = "statement.json"
MANIFEST_FILE: Final = "manifest.json"
SIGNATURE_FILE: Final = "manifest.sig"
TIMESTAMP_FILE: Final = "statement.tsr"
CALLS_FILE: Final = "calls.csv"
RATES_FILE: Final = "rates.csv"
DESTINATIONS_FILE: Final = "destinations.csv"
PROOF_FILE: Final = "proof.jsonl"
GENESIS_FILE: Final = "genesis.json"
PDF_FILE: Final = "statement.pdf"
README_FILE: Final = "README.txt"
UNSIGNED_FILES: Final = frozenset({CALLS_FILE, DESTINATIONS_FILE, PROOF_FILE, GENESIS_FILE, PDF_FILE, README_FILE})
"""The files of a statement that release 1.2.0 closed."""
CALL_COLUMNS: Final = (
    "kind", "start_utc", "period", "charged_by", "destination", "seconds", "price", "currency", "record", "rate_ids",
)  # fmt: skip
RATE_COLUMNS: Final = (
    "id", "charged_by", "product", "prefix", "destination", "condition", "from_utc", "until_utc", "currency", "rate",
    "first_rate", "fee", "minimum_charge", "minimum_s", "increment_s", "grace_s", "included_s", "decimals", "rounding",
)  # fmt: skip
DESTINATION_COLUMNS: Final = ("charged_by", "currency", "destination", "calls", "seconds", "amount")
CORRECTED: Final = "corrected call"
ADJUSTMENT: Final = "adjustment"

Row = Mapping[str, str]
_Name = Annotated[str, msgspec.Meta(pattern=r"^[\w+/-]{0,64}\Z")]


class AmountDue(msgspec.Struct, frozen=True):
    """Who pays whom in one currency."""

    pays: _Name
    to: _Name
    amount: str
    """With the decimals to which each party's charges are rounded."""
    currency: _Name


class ClosedStatement(msgspec.Struct, frozen=True, kw_only=True):
    """What is fixed when a period is closed."""

    format: Literal[2, 3]
    """Format 2 proves its records with receipts."""
    chain_id: str
    """Of the chain on which the account began."""
    issuer: _Name
    recipient: _Name
    number: int
    """Counts the account's statements from 1, in the order in which they were closed."""
    previous: str
    """The SHA-256 of this file in the statement before; empty if there is none, or if release 1.2.0 closed it."""
    first_day: date
    last_day: date
    time_zone: _Name
    closed_utc: Annotated[str, msgspec.Meta(pattern=r"^[0-9 :-]{19}\Z")]
    payment_days: int | None
    payment_days_from: Literal["closing"] | msgspec.UnsetType = msgspec.UNSET
    """Absent if the days count from ``last_day``. Otherwise they count from the day of ``closed_utc``."""
    payments: list[AmountDue]
    calls_sha256: str
    rates_sha256: str
    records_root: str = ""

    @property
    def has_record_tree(self) -> bool:
        """Whether its records are proven by ``records_root``."""
        return self.format == FORMAT


class Endorsement(msgspec.Struct, frozen=True):
    """One of the issuer's keys, and its signature of the next."""

    public_key: str
    signature: str


class Manifest(msgspec.Struct, frozen=True):
    """What is signed for each download, whose addresses, receipts and time stamps may differ from an earlier one's."""

    files: dict[str, str]
    """The SHA-256 of every file but the manifest and its signature."""
    public_key: str
    key_receipt: str = ""
    """A receipt that proves the key. Only earlier downloads of format 2 have one."""
    endorsements: list[Endorsement] = []
    """They lead from a key in the genesis to ``public_key``."""
    titles: dict[str, str] = {}
    """By short name, what the PDF calls the parties."""


class StampedHistory(msgspec.Struct, frozen=True):
    """Proof that a block is among the first ``size`` of the chain, whose root has a time stamp."""

    size: int
    root: bytes
    path: list[bytes]


class TransactionProof(msgspec.Struct, frozen=True, omit_defaults=True):
    """A line of a proof with receipts: some records of one transaction."""

    receipt: str
    """Of the first of ``records``."""
    leaves: list[bytes]
    """The hash of each of the transaction's records."""
    records: dict[int, bytes]
    """By index."""
    stamped: StampedHistory | None = None


def records_timestamp_file(number: int) -> str:
    """Return the name of a time stamp of records. number: its day; in format 2, how many blocks it covers."""
    return f"records-{number}.tsr"


def endorsed_digest(chain_id: bytes, public_key: bytes) -> bytes:
    """Return the hash that is signed to endorse a key."""
    return sha256(b"ledgerd/statement-key/1\0" + chain_id + public_key).digest()


def signed_digest(manifest: bytes) -> bytes:
    """Return the hash that the issuer signs. Its tag keeps the signature from being valid for anything else."""
    return sha256(b"ledgerd/statement-manifest/1\0" + manifest).digest()


def format_utc(time_ms: int) -> str:
    """Return a time as the files have it."""
    return f"{datetime.fromtimestamp(time_ms // 1000, UTC):%Y-%m-%d %H:%M:%S}"


def read_rows(file: IO[bytes] | io.BufferedIOBase) -> Iterator[dict[str, str]]:
    """Yield the rows of a CSV file, and close it."""
    with io.TextIOWrapper(file, encoding="utf-8", newline="") as text:  # type: ignore[type-var]
        yield from csv.DictReader(text, restval="")


def sum_by_destination(rows: Iterable[Row]) -> list[list[str]]:
    """Return the rows of the totals by destination. Adjustments count as one destination."""
    calls = Counter[tuple[str, ...]]()
    seconds = Counter[tuple[str, ...]]()
    amounts = defaultdict[tuple[str, ...], Decimal](Decimal)
    for row in rows:
        is_call = row["kind"] != ADJUSTMENT
        key = row["charged_by"], row["currency"], row["destination"] if is_call else "(adjustments)"
        calls[key] += is_call
        seconds[key] += int(row["seconds"])
        amounts[key] += Decimal(row["price"] or 0)
    return [[*key, str(calls[key]), str(seconds[key]), f"{amounts[key]:.4f}"] for key in sorted(amounts)]
