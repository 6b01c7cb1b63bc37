"""Samples and helpers that several test files share."""

from typing import Any

from ledger.crypto import PrivateKey
from ledger.partner_references import ReferenceSecret, first_secret
from ledger.util.time_units import DAY_MS
from ledgerd.records.partners.partner_references import PartnerReferences, parse_partners
from tests.ledger.ledger_samples import CHAIN_ID
from tests.ledgerd.agent.agent_kit import NOW_MS

KEYS = {name: PrivateKey.from_seed(name.encode()) for name in ("alba", "bora")}
SHARED = first_secret(KEYS["alba"].exchange(KEYS["bora"].public_key), CHAIN_ID, ("alba", "bora"), 1)
FIRST_DAY = NOW_MS // DAY_MS - 1


def linking(partner: str, table: dict[str, Any], *, is_for_all: bool = False) -> PartnerReferences:
    secret = ReferenceSecret(partner, 1, FIRST_DAY, None, SHARED)
    return PartnerReferences(parse_partners({partner: table}), (secret,), is_for_all)
