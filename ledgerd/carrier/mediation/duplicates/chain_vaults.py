"""Looks calls up in the vaults of a carrier's chains.

The router needs this for calls that were recorded before it began to remember its deliveries, and for chains that no
longer run.

Source: docs/operate/duplicates.md.
"""

from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager
from itertools import product
from pathlib import Path
from typing import NamedTuple

import msgspec

from ledger.cdr import Leg, call_commitments, record_keys_of_calls
from ledger.errors import StoreLocked
from ledger.storage.durable_files import is_present
from ledger.util.time_units import DAY_MS
from ledgerd.agent.building.build_results import content_hash_input
from ledgerd.agent.call_counts import DELIVERED, read_call_counts
from ledgerd.base.runtime.keyfile import read_secret
from ledgerd.carrier.mediation.duplicates.erased_sides import ErasedSides
from ledgerd.carrier.mediation.routed_calls.shared_vaults import shared_vault
from ledgerd.carrier.mediation.routed_calls.table import RoutingTable
from ledgerd.cdr.joining import ANSWERED_CSEQ
from ledgerd.cdr.platforms.parsed_calls import SourceCall
from ledgerd.records.partners.account_tags import commitment_in_account
from ledgerd.records.partners.call_routes import CallRoute, decode_routes
from ledgerd.records.vault.vault import Vault


class ChainVault(NamedTuple):
    """The vault of a chain."""

    directory: Path
    secret_file: Path
    is_retired: bool = False
    """The chain takes no more calls."""
    opened: Vault | None = None
    """Set while the chain runs."""
    accounts: Collection[str] = ()
    """Those of the carrier's chain, where a record's key depends on its account."""
    is_spooling: Callable[[], bool] = bool
    """Returns whether the chain has calls that are not in its vault yet."""
    read_transaction: Callable[[bytes], bytes | None] = lambda _tx_id: None
    """Returns an encoded transaction if the chain runs and its node has it. Raises StoreError."""

    @property
    def exists(self) -> bool:
        """Whether the chain has ever run."""
        return is_present(self.directory / "vault.sqlite")


class RecordedSide(NamedTuple):
    """A record that has the key of a call."""

    routes: tuple[CallRoute, ...]
    other_cdr: bytes
    """Its CDR if that differs from the call's; empty if it is the same, or was erased."""


class _Beginning(msgspec.Struct, frozen=True):
    """When the router began to remember its deliveries, and the chains that had run by then."""

    time_ms: int
    chains: frozenset[str]


class ChainVaults:
    """The vaults of all chains. Methods block.

    Attributes:
        by_chain: the present state of each.
        unread: the chains whose calls the router has forgotten, each with the time at which it noticed that.
        erased: the sides of those calls whose CDRs the chains no longer had.
    """

    def __init__(self, own: Vault, by_chain: Mapping[str, ChainVault], *, counted_since_ms: int, now_ms: int) -> None:
        """own: the router's vault. Raises StoreError."""
        self.by_chain = by_chain
        self._own = own
        self._counted_since_ms = counted_since_ms
        beginning = _Beginning(now_ms, frozenset(name for name, vault in by_chain.items() if vault.exists))
        with own.transaction() as db:
            db.execute(
                "INSERT OR IGNORE INTO routing VALUES ('remembered since', ?)", (msgspec.json.encode(beginning),)
            )
            (stored,) = db.execute("SELECT value FROM routing WHERE name = 'remembered since'").fetchone()
        self._beginning = msgspec.json.decode(stored, type=_Beginning)
        self._earlier_by_day: dict[int, frozenset[str]] = {}
        self.unread: Mapping[str, int] = {}
        self.erased = ErasedSides(own, now_ms)

    @property
    def began_ms(self) -> int:
        """When the router began to remember its deliveries."""
        return self._beginning.time_ms

    def earlier_chains(self, call: SourceCall) -> frozenset[str]:
        """Return the chains that may have a call although the router does not remember it. Raises StoreError."""
        chains = self.chains_before_beginning(call)
        if with_erased := self.erased.chains_near(call.setup_ms):
            chains = chains.union(with_erased)
        if self.unread:
            return chains.union(chain for chain, noticed_ms in self.unread.items() if call.setup_ms < noticed_ms)
        return chains

    def remembered_chains(self, now_ms: int) -> list[str]:
        """Return the chains that may have got calls since the router began to remember them. Raises StoreError."""
        began_ms = self._beginning.time_ms
        earlier = self._beginning.chains
        counts = read_call_counts(self._own, 0, now_ms // DAY_MS) if earlier else ()
        unused = earlier - {count.chain for count in counts if count.changed_ms >= began_ms}
        return [name for name, vault in self.by_chain.items() if vault.exists and name not in unused]

    def is_counted(self, setup_ms: int) -> bool:
        """Return whether the router's counts of a call began together with its memory of it."""
        return not self._beginning.chains or setup_ms >= self._beginning.time_ms

    def chains_before_beginning(self, call: SourceCall) -> frozenset[str]:
        """Return the chains that may have a call which the router never saw. Raises StoreError."""
        chains = self._beginning.chains
        day = call.setup_ms // DAY_MS
        if not chains or call.setup_ms >= self._beginning.time_ms:
            return frozenset()
        if day * DAY_MS <= self._counted_since_ms or not call.answer_ms:
            return chains
        if day not in self._earlier_by_day:
            counts = read_call_counts(self._own, day, day)
            self._earlier_by_day[day] = chains & {count.chain for count in counts if count.outcome == DELIVERED}
        return self._earlier_by_day[day]

    def is_retired(self, chain: str) -> bool:
        """Return whether a chain takes no more calls, or is gone."""
        return chain not in self.by_chain or self.by_chain[chain].is_retired

    def find(self, chain: str, table: RoutingTable, calls: Sequence[SourceCall]) -> list[list[RecordedSide]]:
        """Return a chain's records of each call. Raises LedgerError if its vault cannot be read now."""
        location = self.by_chain.get(chain)
        sides = [list[RecordedSide]() for _ in calls]
        if location is None or not location.exists:
            return sides
        if chain in self.unread:
            raise StoreLocked("the chain's calls are being read again", where=str(location.directory))
        secret = read_secret(location.secret_file)
        keys = _possible_keys(table.carrier, secret, location.accounts, calls)
        with open_vault(location, secret) as vault:
            rows = vault.find([key for _, key in keys])
            routes = vault.routes_of(list(rows))
            for index, key in keys:
                if key in rows and key in routes:
                    is_same = rows[key].content in {b"", _content_of(calls[index], vault.content_hash)}
                    private = None if is_same else vault.private_part(key)
                    other_cdr = private.fields[-1].value if private else b""
                    sides[index].append(RecordedSide(decode_routes(routes[key]), other_cdr))
        return sides


def _content_of(call: SourceCall, content_hash: Callable[[bytes], bytes]) -> bytes:
    return content_hash(content_hash_input(call.platform, call.raw).encode("utf-8", "surrogatepass"))


def _possible_keys(
    carrier: str, secret: bytes, accounts: Collection[str], calls: Sequence[SourceCall]
) -> list[tuple[int, bytes]]:
    """Return the index of each call with each key that its records may have."""
    identities = [
        (index, (_encodable(call.call_id), _encodable(call.from_tag), call.invite_cseq + shift))
        for index, call in enumerate(calls)
        for shift in ((0, ANSWERED_CSEQ) if call.answer_ms else (0,))
    ]
    commitments = call_commitments(secret, [identity for _, identity in identities])
    indexes = list[int]()
    records = list[tuple[bytes, int]]()
    all_legs = list(Leg)
    for (index, _), commitment in zip(identities, commitments, strict=True):
        if accounts:
            leg = calls[index].leg
            in_accounts = [commitment_in_account(commitment, name) for name in accounts]
            own = list(product(in_accounts, all_legs if leg is None else [leg]))
        else:
            own = [(commitment, any_leg) for any_leg in all_legs]
        records += own
        indexes += [index] * len(own)
    return list(zip(indexes, record_keys_of_calls(carrier, records), strict=True))


def _encodable(text: str) -> str:
    """Replace invalid Unicode. Such a call has no record, but must not keep others from being looked up."""
    return text.encode("utf-8", "replace").decode()


@contextmanager
def open_vault(location: ChainVault, secret: bytes) -> Iterator[Vault]:
    """Yield the vault of a running or a retired chain. Raises StoreError."""
    if location.opened is not None:
        yield location.opened
    elif location.is_retired:
        with shared_vault(location.directory, secret) as vault:
            yield vault
    else:
        # Opening it here would keep the chain from starting.
        raise StoreLocked("the chain is not running", where=str(location.directory))
