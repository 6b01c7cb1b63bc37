"""Keeps the digits that price a call when its number is erased, so that a rebuilt database has the same price.

They are the digits that the call's leg has anyway. Each erasure adds an encrypted file to the accounts that it affects.

Source: docs/settle/own-statements.md, "Erased numbers".
"""

import secrets
from collections import defaultdict
from collections.abc import Callable, Collection
from contextlib import suppress
from typing import Final

import msgspec

from ledger.errors import StoreError
from ledgerd.base.runtime.logs import get_log
from ledgerd.carrier.billing.journal.own_accounts import OwnAccount, OwnAccounts
from ledgerd.carrier.billing.journal.own_journal import OwnJournal
from ledgerd.carrier.billing.legs.call_database import DatabaseReader
from ledgerd.carrier.billing.legs.called_numbers import ASSUMED_MARK
from ledgerd.carrier.billing.legs.damaged_database import reading_errors
from ledgerd.carrier.billing.legs.leg import PortedNumber
from ledgerd.carrier.billing.legs.rereading import KnownNumber

FILE_PREFIX: Final = "erased-calls-"
# The name of a trunk may be personal, and is omitted.
_CALLS: Final = f"""SELECT partner, record_ours, prefix, direction,
        CASE WHEN trunk LIKE '{ASSUMED_MARK}%' THEN '{ASSUMED_MARK}' ELSE '' END, transit_key, coalesce(product, '')
    FROM book.call_row WHERE record_ours IN (SELECT unnest(string_split(?, ' '))) AND prefix IS NOT NULL"""
_PORTED: Final = (
    "SELECT partner, place, dialled, lrn FROM book.ported WHERE place IN (SELECT unnest(string_split(?, ' ')))"
)


class KeptNumber(msgspec.Struct, frozen=True, array_like=True):
    """What a leg had of its numbers before they were erased."""

    known: KnownNumber
    ported: PortedNumber | None


def keep_numbers(
    accounts: OwnAccounts,
    tables: DatabaseReader,
    *,
    as_callee: Collection[str],
    as_caller: Collection[str],
    correct: Callable[[OwnAccount, str, KeptNumber], KeptNumber] = lambda _account, _place, stored: stored,
    partners: Collection[str] | None = None,
) -> None:
    """Store the digits of the calls that are about to be erased. Raises LedgerError.

    Args:
        accounts: those of the chain.
        tables: its database.
        as_callee: the places of the records whose called number is erased.
        as_caller: those of the person's other records, which lose only their LRN.
        correct: is given a place and what the database has of it, and returns that as the vault has it.
        partners: limits the accounts.
    """
    with reading_errors():
        has_ported = tables.fetch_rows("SELECT 1 FROM duckdb_tables() WHERE table_name = 'ported'")
        rows = tables.fetch_rows(_PORTED, [" ".join([*as_callee, *as_caller])]) if has_ported else []
        ported = {(partner, place): PortedNumber(*number) for partner, place, *number in rows}
        rows = tables.fetch_rows(_CALLS, [" ".join([*as_callee, *(place for _, place in ported)])])
    by_partner = defaultdict[str, dict[str, KeptNumber]](dict)
    for partner, place, *known in rows:
        by_partner[partner][place] = KeptNumber(KnownNumber(*known), ported.get((partner, place)))
    for partner, kept in by_partner.items():
        if (partners is None or partner in partners) and (account := accounts.find(partner)) is not None:
            corrected = {place: correct(account, place, number) for place, number in kept.items()}
            account.journal.write_file(FILE_PREFIX + secrets.token_hex(8), msgspec.msgpack.encode(corrected))
            # Nothing may stop an erasure. The account's next step names the file in any case.
            with suppress(StoreError):
                account.journal.name_new_files()


def read_recorded_times(tables: DatabaseReader, places: Collection[str]) -> set[tuple[int, int]]:
    """Return the setup time and duration of the answered ones of some records, as on the chain. Raises StoreError."""
    query = """SELECT start_ms - coalesce(shift_ms, 0), talk_ms FROM book.seen
        WHERE talk_ms > 0 AND place IN (SELECT unnest(string_split(?, ' ')))"""
    with reading_errors():
        return {(setup_ms, talk_ms) for setup_ms, talk_ms in tables.fetch_rows(query, [" ".join(places)])}


def read_kept_numbers(journal: OwnJournal | None) -> dict[str, KeptNumber]:
    """Return what all erasures have kept in an account, by record. The calls in a damaged file stay without a price."""
    return {place: number for kept in read_kept_files(journal).values() for place, number in kept.items()}


def read_kept_files(journal: OwnJournal | None) -> dict[str, dict[str, KeptNumber]]:
    """Return the same for each erasure, by the name of its file."""
    kept: dict[str, dict[str, KeptNumber]] = {}
    for file in sorted(journal.path.glob(FILE_PREFIX + "?" * 16)) if journal is not None else ():
        assert journal is not None
        try:
            kept[file.name] = msgspec.msgpack.decode(journal.read_file(file.name), type=dict[str, KeptNumber])
        except StoreError as error:
            get_log("ledger-settle").warning("settlement: reading calls failed", error=error.sentence())
    return kept
