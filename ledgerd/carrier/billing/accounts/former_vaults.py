"""Reads the numbers of the calls that an account brought from its former chain, whose vault still has them.

Source: docs/reference/stored-data.md, "Former chains".
"""

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from typing import Any, Final, Protocol

import msgspec

from ledger.errors import LedgerError, StoreError
from ledger.storage.durable_files import is_present
from ledgerd.base.runtime.keyfile import read_secret
from ledgerd.base.runtime.logs import get_log
from ledgerd.carrier.billing.journal.own_journal import Move
from ledgerd.carrier.installation.directory import Chain
from ledgerd.carrier.mediation.routed_calls.shared_vaults import shared_vault
from ledgerd.records.partners.partner_references import PartnerReferences
from ledgerd.records.vault.call_destinations import CallDestinations, DestinationQuery, find_destinations
from ledgerd.records.vault.vault import RoutedRecords, Vault

STOPPING_S: Final = 20.0
"""How long the agent of a chain whose account has just moved may keep its vault open."""


class Accounts(Protocol):
    """The accounts of a running chain."""

    moves: dict[str, Move]

    def former_chain(self, partner: str) -> Chain | None:
        """Return the chain on which a partner's account began, if that is another."""


class _Query(msgspec.Struct):
    member_id: str = ""


def open_vault(chain: Chain, wait_s: float = STOPPING_S) -> AbstractContextManager[Vault]:
    """Open the vault of a former chain. Raises LedgerError."""
    folder = chain.data / "vault"
    if not is_present(folder / "vault.sqlite"):
        raise StoreError("the vault of a former chain is missing", where=str(folder))
    return shared_vault(folder, read_secret(chain.member_secret), wait_s=wait_s)


@contextmanager
def vaults_of(runner: Accounts, vault: Vault, partner: str) -> Iterator[list[Vault]]:
    """Yield a chain's vault, followed by that of a partner's former chain if it has one. Raises LedgerError."""
    if (chain := runner.former_chain(partner)) is None:
        yield [vault]
        return
    with open_vault(chain) as former:
        yield [vault, former]


def query_vaults(runner: Accounts, vault: Vault, query: Callable[[Vault], bytes], body: bytes) -> bytes:
    """Answer a query whose response has null for each call that a vault lacks. Blocks; raises LedgerError."""
    response = query(vault)
    if b"null" not in response:
        return response
    calls = msgspec.json.decode(response)
    partner = msgspec.json.decode(body, type=_Query).member_id
    for chain in filter(None, map(runner.former_chain, [partner] if partner else runner.moves)):
        if not _lacks_calls(calls):
            break
        with _logging_failure(chain), open_vault(chain) as former:
            calls = _fill(calls, msgspec.json.decode(query(former)))
    return msgspec.json.encode(calls)


def find_all_destinations(
    runner: Accounts,
    vault: Vault,
    linking: PartnerReferences,
    query: DestinationQuery,
    known: RoutedRecords | None = None,
) -> CallDestinations:
    """Answer a query for destinations from the vaults of its partner. Blocks; raises LedgerError.

    known: records of ``vault`` that need not be read again.
    """
    calls = find_destinations(vault, linking, query, known).calls
    if not all(calls) and (chain := runner.former_chain(query.member_id)) is not None:
        with _logging_failure(chain), open_vault(chain) as former:
            calls = _fill(calls, find_destinations(former, linking, query).calls)
    return CallDestinations(calls)


@contextmanager
def _logging_failure(chain: Chain) -> Iterator[None]:
    """Continue without a former vault. The account has the digits that priced its calls, and no other must wait."""
    try:
        yield
    except LedgerError as error:
        get_log("service").warning("settlement: reading calls failed", chain=chain.name, error=error.sentence())


def _lacks_calls(response: Any) -> bool:
    return response is None or None in (response if isinstance(response, list) else response.get("calls", ()))


def _fill(response: Any, other: Any) -> Any:
    if isinstance(response, list):
        return [call or other_call for call, other_call in zip(response, other, strict=True)]
    return other if response is None else {"calls": _fill(response["calls"], other["calls"])}
