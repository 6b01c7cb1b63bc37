"""The account with each partner as it stands when a chain is closed, including our records that never became final.

Source: docs/operate/leaving.md, "What is carried over".
"""

from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from typing import Final

from ledger.block import BodyItem
from ledger.codec import encode
from ledger.transaction import tx_id_of
from ledgerd.audit.chain.raw_blocks import RawBlock, read_raw_block
from ledgerd.carrier.billing.accounts.block_steps import STEP_RECORDS
from ledgerd.carrier.billing.accounts.follower import FollowerSettings
from ledgerd.carrier.billing.legs.agent_queries import AgentQueries
from ledgerd.carrier.billing.legs.call_database import CallDatabase, ConvertDatabase
from ledgerd.carrier.billing.legs.partner_records import RecordsToMatchReader, RecordToMatch
from ledgerd.carrier.billing.postings.books import Basis, Books, CallGroup
from ledgerd.carrier.billing.postings.entries import Cause, Entry
from ledgerd.carrier.billing.postings.lines import balances
from ledgerd.carrier.billing.postings.posting import Difference, draft_statement
from ledgerd.carrier.billing.sums.account_calls import read_events
from ledgerd.carrier.settlement.agreements.terms_reader import read_agreed_terms
from ledgerd.carrier.settlement.calls.live_matching import LiveMatcher
from ledgerd.carrier.settlement.jobs.matching_follower import MatchingFollower
from ledgerd.carrier.settlement.statements.shared_state import SharedAccountState
from ledgerd.carrier.upkeep.leaving.archive_file import OpenAmount
from ledgerd.carrier.upkeep.leaving.closed_chain import ClosedChain
from ledgerd.carrier.upkeep.leaving.unfinal_records import UnfinalRecords

NO_WAIT_MS: Final = 0
"""No record of the partner will arrive any more."""


@contextmanager
def open_final_accounts(
    chain: ClosedChain, partners: Sequence[str], convert: ConvertDatabase
) -> Iterator[list[SharedAccountState]]:
    """Yield accounts in which our unfinal records count as if they were in one more block. Raises LedgerError."""
    settings = FollowerSettings(chain.folder, chain.agents, NO_WAIT_MS, convert_database=convert)
    follower = MatchingFollower(chain.settlement, settings)
    with closing(follower.tables) as tables:
        follower.catch_up()
        _add_unfinal_records(chain, tables)
        height = chain.node.engine.final.height
        yield [SharedAccountState(chain.settlement, tables, partner, height) for partner in partners]


def _add_unfinal_records(chain: ClosedChain, tables: CallDatabase) -> None:
    settlement = chain.settlement
    height = chain.node.engine.final.height + 1
    links = settlement.key_store.read_reference_keys()
    if not links or (last := read_raw_block(chain.node.store, height - 1)) is None:
        return
    matcher = LiveMatcher(tables, AgentQueries(chain.agents).look_up_numbers)
    agreed = read_agreed_terms(settlement, links, read_events(tables))
    matcher.set_terms(agreed.terms)
    reader = RecordsToMatchReader(settlement.member_id, links, chain.node.genesis, starts=agreed.starts(links))
    unfinal = UnfinalRecords(chain.node.engine.index.find)
    records = list[RecordToMatch]()
    for transaction in chain.unfinal_transactions():
        tx_id = tx_id_of(transaction.envelope)
        places = {f"{tx_id.hex()}/{item.position}" for item in unfinal.pick(transaction)}
        if places:
            block = RawBlock(height, None, last.sealed, encode([BodyItem(tx_id, b"")]), [encode(transaction)])
            records += [record for record in reader.read(block).records if record.place in places]
        if len(records) >= STEP_RECORDS:
            matcher.add_records(records, height, tables.read_position().time_ms)
            records = []
    matcher.add_records(records, height, tables.read_position().time_ms)


def open_calls(books: Books, days: range) -> list[OpenAmount]:
    """Return what the calls of those of some days that no statement has closed are worth, by our records."""
    entries = [
        Entry(group.day, group.day, int(Cause.CALLS), None, group.charged_by, group.currency or "XXX", *sums[:4])
        for group in books.groups
        if group.day in days and group.day not in books.closed_by
        for sums in [group.counted(Basis(books.own))]
    ]
    return [OpenAmount("calls", *total) for total in _totals(entries)]


def differing_calls(books: Books, days: range) -> dict[str, Difference]:
    """Return by currency those calls of ``open_calls`` that the partner values by another record, or not at all."""
    groups = [group for group in books.groups if group.day in days and group.day not in books.closed_by]
    return _differences(groups)


def differing_adjustments(books: Books) -> dict[str, Difference]:
    """Return the same for the late and corrected calls in ``open_adjustments``."""
    closed = (group for group in books.groups if group.day in books.closed_by)
    return _differences([group for group in closed if books.billed_on(group.day, max(group.heights)) is None])


def _differences(groups: Sequence[CallGroup]) -> dict[str, Difference]:
    totals: dict[str, Difference] = {}
    for group in groups:
        if group.outcome != "matched":
            calls, amount = totals.get(group.currency, Difference())
            totals[group.currency] = Difference(calls + group.calls, amount + group.apart)
    return totals


def open_adjustments(books: Books) -> list[OpenAmount]:
    """Return what the next statement would have added for closed periods and accepted notes."""
    entries = draft_statement(books, None, Basis(books.own)).entries
    return [OpenAmount("adjustments", *total) for total in _totals(entries)]


def _totals(entries: list[Entry]) -> Iterator[tuple[str, int, int, int]]:
    """Yield each currency with its balance, its calls and its unpriced calls."""
    for currency, balance in balances(entries).items():
        own = [entry for entry in entries if entry.currency == currency]
        yield currency, balance, sum(entry.calls for entry in own), sum(entry.unpriced for entry in own)
