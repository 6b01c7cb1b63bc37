"""Finds the partners whose calls would be recorded with outdated link keys, and so could never be matched.

Source: docs/operate/backup.md, "Missing link keys".
"""

from collections.abc import Collection, Iterable
from typing import NamedTuple

from ledger.errors import LedgerError
from ledger.partner_references import ReferenceSecret
from ledger.state.agreements import pair_of
from ledger.state.transition import block_time_ms
from ledger.state_entries import AgreementEntry
from ledger.util.time_units import DAY_MS
from ledgerd.backup.installation import read_restore_time
from ledgerd.base.runtime.clock import now_ms
from ledgerd.carrier.installation.directory import Chain
from ledgerd.carrier.settlement.messages.key_store import KeyStore
from ledgerd.node.service.node import Node


class LinkKeyState(NamedTuple):
    """Whether the link keys of a chain are those of its latest agreements.

    Attributes:
        held_partners: the partners whose calls have to wait.
        lost: those among them whose keys cannot be derived from the files in the directory.
    """

    held_partners: frozenset[str] = frozenset()
    lost: frozenset[str] = frozenset()


def check_link_keys(
    chain: Chain, node: Node, partners: frozenset[str], links: Collection[ReferenceSecret], secret: bytes
) -> LinkKeyState:
    """Compare the link keys with which an agent builds records with the agreements that its node knows."""
    restored_ms = read_restore_time(chain.settlement)[1]
    # Until a restored chain has a new block, there may be agreements that its node does not know.
    is_catching_up = block_time_ms(node.genesis, node.engine.head.slot) < restored_ms <= now_ms()
    agreements = node.state.entries_of("agreement")
    entries = {partner: agreements.get(pair_of(chain.carrier.name, partner)) for partner in partners}
    # The keys of an agreement that has ended may have been deleted on purpose.
    missing = {
        partner: entry
        for partner, entry in entries.items()
        if entry is not None
        and (entry.last_day is None or entry.last_day >= now_ms() // DAY_MS)
        and not _has_key(links, partner, entry)
    }
    lost = (partner for partner, entry in missing.items() if not _can_derive(chain, secret, partner, entry))
    return LinkKeyState(partners if is_catching_up else frozenset(missing), frozenset(lost))


def _has_key(links: Iterable[ReferenceSecret], partner: str, entry: AgreementEntry) -> bool:
    return any(link.member_id == partner and link.number >= entry.number for link in links)


def _can_derive(chain: Chain, secret: bytes, partner: str, entry: AgreementEntry) -> bool:
    """Return whether settlement can derive the link key of an agreement, or has just done so."""
    try:
        store = KeyStore(chain.settlement, secret)
        return store.has_agreement_key(entry) or _has_key(store.read_reference_keys(), partner, entry)
    except LedgerError:
        return False
