"""Replaces the Call-IDs of waiting charges with tags, which tell apart recorded calls with the same times."""

from collections.abc import Sequence
from typing import Final

from msgspec.structs import replace

from ledgerd.base.runtime.keyfile import read_secret
from ledgerd.carrier.backoffice.imports.checks.charge_comparison import ChargeCheck
from ledgerd.carrier.backoffice.imports.checks.source_messages import UnpricedCharge
from ledgerd.carrier.installation.directory import Carrier
from ledgerd.carrier.mediation.sources.doubts import DifferingAccount
from ledgerd.carrier.mediation.sources.waiting_charges import WaitingCharge
from ledgerd.records.partners.call_ids import SECRET_PURPOSE, derive_call_ids
from ledgerd.records.vault.key_files import derive_key

TAGS: Final = 1 << 16
"""Too few to identify a call. A tag is the remainder of the ID that the call's legs have."""


def tag_charges(carrier: Carrier, charges: Sequence[UnpricedCharge]) -> list[WaitingCharge]:
    """Return the charges as they are kept. Blocks; raises LedgerError."""
    if not charges:
        return []
    calls = [(call_id.encode("utf-8", "surrogatepass"), charge.setup_ms) for call_id, charge in charges]
    ids = derive_call_ids(derive_key(read_secret(carrier.secret), SECRET_PURPOSE), calls)
    return [charge._replace(tag=(own or 0) % TAGS) for (_, charge), own in zip(charges, ids, strict=True)]


def tag_accounts(carrier: Carrier, check: ChargeCheck | None) -> list[DifferingAccount]:
    """Return the accounts that differ, with their charges as they are kept. Blocks; raises LedgerError."""
    differing = check.differing if check is not None else []
    return [replace(account, charges=tag_charges(carrier, charges)) for account, charges in differing]
