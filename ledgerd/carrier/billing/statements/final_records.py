"""Reads the records of own accounts from the final blocks, without the settlement database.

Every block has the records of many partners. One pass sorts them into a temporary file without a name, so that closing
all accounts reads the chain once.

Source: docs/operate/settlement-service.md, "Before a statement is signed".
"""

import threading
from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Final

import msgspec

from ledger.cdr import CallRecord, talk_ms
from ledger.codec import decode
from ledger.errors import StoreDamaged
from ledger.genesis import Genesis
from ledger.util.time_units import DAY_MS, HOUR_MS, MINUTE_MS
from ledgerd.base.runtime.clock import steady_ms
from ledgerd.carrier.billing.journal.own_accounts import OwnAccounts
from ledgerd.carrier.billing.legs.agent_queries import AgentQueries
from ledgerd.carrier.billing.legs.called_numbers import HashedCalledNumber
from ledgerd.carrier.billing.legs.partner_records import RecordsToMatchReader, RecordToMatch
from ledgerd.carrier.billing.member_client import MemberClient
from ledgerd.carrier.billing.statements.hourly_parts import HourlyParts, pack, unpack
from ledgerd.carrier.billing.statements.sorted_numbers import LocalVault, SortedNumbers
from ledgerd.carrier.billing.terms.own_account_terms import read_own_terms
from ledgerd.carrier.billing.terms.partner_terms import PartnerTerms
from ledgerd.records.vault.vault import RoutedRecords, Vault
from ledgerd.remote.exported_chain import height_since, open_export

BUFFERED_RECORDS: Final = 50_000
KEPT_MS: Final = 10 * MINUTE_MS
"""For how long the file waits for the next closing."""
_decode: Final = msgspec.msgpack.Decoder(list[RecordToMatch]).decode


class SortedRecords:
    """The billable records of consecutive blocks, by partner and by the hour of their start. Methods raise LedgerError.

    Attributes:
        versions: by partner, what has decided which records are its own.
        last_answered: by partner and hour, the last block with an answered call.
    """

    def __init__(self, client: MemberClient, accounts: OwnAccounts, vault: Vault | None) -> None:
        """vault: is read along with the blocks."""
        self.versions = {partner: _version_of(client, accounts, partner) for partner in accounts.read()}
        self._client = client
        self._links = client.key_store.read_reference_keys()
        self._agreed = read_own_terms(accounts, self._links)
        for partner in self._agreed.unreadable:
            del self.versions[partner]
        spans = {amendment.days for terms in self._agreed.terms for amendment in terms.amendments.values()}
        self._corrected_days = {day for days in spans for day in days}
        self.last_answered = defaultdict[str, dict[int, int]](dict)
        self._parts = HourlyParts(client.folder)
        self._numbers = None if vault is None else SortedNumbers(vault, client.folder)
        self._heights = range(0)

    def cover(self, first_height: int, last_height: int) -> None:
        """Read those of some final blocks that have not been read yet."""
        known = self._heights or range(first_height, first_height)
        for heights in (range(first_height, known.start), range(known.stop, last_height + 1)):
            if heights:
                self._read_blocks(heights)
        self._heights = range(min(first_height, known.start), max(last_height + 1, known.stop))

    def cover_since(self, time_ms: int, last_height: int) -> None:
        """Read the blocks from a time on."""
        self.cover(height_since(self._client.signer.clients[0], time_ms), last_height)

    def read_hour(self, partner: str, hour: int) -> Iterator[RecordToMatch]:
        """Yield the records of the calls with a partner that began in an hour since 1970."""
        for part in self._parts.read(partner, hour):
            yield from _decode(unpack(part))

    def read_numbers(self, partner: str, records: Sequence[RecordToMatch]) -> RoutedRecords:
        """Return what was read from the vault along with some records, as far as it is still valid."""
        return RoutedRecords({}, {}, {}) if self._numbers is None else self._numbers.read(partner, records)

    def _read_blocks(self, heights: range) -> None:
        node = self._client.signer.clients[0]
        agreed = self._agreed
        records = list[RecordToMatch]()
        with open_export(node, heights.start) as source:
            genesis = decode(source.genesis() or b"", Genesis)
            starts = agreed.starts(self._links)
            reader = RecordsToMatchReader(self._client.member_id, self._links, genesis, agreed.reassigned, starts)
            reader.is_wanted = self._may_be_billed
            for block in source.blocks():
                records += reader.read(block).records if block.transactions else ()
                if block.height == heights[-1]:
                    self._store(records)
                    return
                if len(records) >= BUFFERED_RECORDS:
                    self._store(records)
                    records = []
        raise StoreDamaged("the node is missing blocks that the service has already read", actual=heights[-1])

    def _may_be_billed(self, record: CallRecord) -> bool:
        """Return False for a failed call, unless a correction may have given it a duration."""
        return bool(record.answer_ms or talk_ms(record)) or record.setup_ms // DAY_MS in self._corrected_days

    def _store(self, records: Sequence[RecordToMatch]) -> None:
        groups = defaultdict[tuple[str, int], list[RecordToMatch]](list)
        with_partner = [record for record in records if record.partner]
        if self._numbers is not None:
            self._numbers.add(with_partner)
        for record in with_partner:
            groups[record.partner, record.start_ms // HOUR_MS].append(record)
        for (partner, hour), own in groups.items():
            self._parts.add(partner, hour, pack(msgspec.msgpack.encode(own)))
            answered = self.last_answered[partner]
            answered[hour] = max([answered.get(hour, 0), *(record.height for record in own if record.answer_ms)])


class FinalRecords:
    """Keeps the sorted records between closings. Any thread can use it.

    Attributes:
        agents: has the numbers of calls; None in a command, which asks the carrier's service.
        local_vault: takes the place of ``agents`` in the service.
    """

    def __init__(self, client: MemberClient, accounts: OwnAccounts) -> None:
        self._client = client
        self._accounts = accounts
        self.agents: AgentQueries | None = None
        self.local_vault: LocalVault | None = None
        self._lock = threading.Lock()
        self._sorted: SortedRecords | None = None
        self._used_ms = 0

    @contextmanager
    def reading(self, partner: str) -> Iterator[SortedRecords]:
        """Yield records that were sorted by the present steps of an account. Raises LedgerError."""
        with self._lock:
            # If the block fails, they may be incomplete.
            records = self._sorted
            self._sorted = None
            if records is None or records.versions.get(partner) != _version_of(self._client, self._accounts, partner):
                vault = None if self.local_vault is None else self.local_vault.vault
                records = SortedRecords(self._client, self._accounts, vault)
            yield records
            self._used_ms = steady_ms()
            self._sorted = records

    def release_if_unused(self) -> None:
        """Free the temporary file if no period has been closed for a while."""
        with self._lock:
            if steady_ms() > self._used_ms + KEPT_MS:
                self._sorted = None

    def look_up_numbers(
        self, terms: PartnerTerms, records: Sequence[RecordToMatch], known: RoutedRecords
    ) -> list[HashedCalledNumber]:
        """Return what the vault has about some records. known: from ``read_numbers``. Raises LedgerError."""
        if self.agents is None:
            self.agents = AgentQueries([self._client.signer.clients[0].for_agent()])
        if (local := self.local_vault) is None:
            return self.agents.look_up_numbers(terms, records)
        queries = AgentQueries(self.agents.agents, local=lambda query: local.find_destinations(query, known))
        return queries.look_up_numbers(terms, records)


def _version_of(client: MemberClient, accounts: OwnAccounts, partner: str) -> object:
    if accounts.find_damage(partner) is not None:
        return None
    links = [link for link in client.key_store.read_reference_keys() if link.member_id == partner]
    return links, sum(bool(entry.terms or entry.corrections) for entry in accounts.of(partner).journal.entries())
