"""What our own record of a call shows besides its price: how it ended, its quality and its energy.

Source: docs/settle/traffic.md, "The figures".
"""

from typing import Final

import msgspec

from ledger.cdr import CallRecord

FACT_TYPES: Final = {
    "span_ms": "BIGINT", "sip_code": "SMALLINT", "is_delivered": "BOOLEAN", "mos_milli": "SMALLINT",
    "mos_scale": "VARCHAR", "energy_mj": "BIGINT", "co2_ug": "BIGINT", "energy_method": "VARCHAR",
    "post_dial_ms": "INTEGER", "is_failover": "BOOLEAN", "is_withdrawn": "BOOLEAN", "block": "BIGINT",
    "destination": "VARCHAR", "code_digits": "SMALLINT", "mos_gain_milli": "SMALLINT", "server_mj": "BIGINT",
}  # fmt: skip
FACTS_TYPE: Final = f"STRUCT({', '.join(f'{name} {kind}' for name, kind in FACT_TYPES.items())})"
# Busy, not answered, rejected, or given up by the caller.
_USER_SIP_CODES: Final = frozenset({480, 486, 487, 600, 603})
_USER_CAUSES: Final = frozenset({16, 17, 18, 19, 20, 21})
_UNSPECIFIC_CAUSES: Final = frozenset({0, 31, 127})
"""No cause, "normal, unspecified" and "interworking, unspecified": the SIP code says more."""


class LegFacts(msgspec.Struct, gc=False, omit_defaults=True):
    """The column ``facts`` of a leg, in which a default is stored as NULL."""

    span_ms: int = 0
    """From setup to end."""
    sip_code: int = 0
    is_delivered: bool | None = None
    mos_milli: int = 0
    mos_scale: str = ""
    energy_mj: int = 0
    co2_ug: int = 0
    energy_method: str = ""
    """Such as ``power_marginal,core,GB,ember-2026,phone``. A stored leg may lack the device, and ``server_mj``."""
    post_dial_ms: int | None = None
    is_failover: bool = False
    """The attempt failed, and another route was tried."""
    is_withdrawn: bool = False
    """A correction has taken the answered call out of the account."""
    block: int | None = None
    """A checksum of the called number without its last four digits."""
    destination: str = ""
    """The deck's name for the number, even if the call was not answered."""
    code_digits: int = 0
    """The length of the deck's code for it."""
    mos_gain_milli: int | None = None
    """As in ``CallRoute``."""
    server_mj: int = 0
    """The part of ``energy_mj`` that the carrier's own servers used, with their PUE."""


def is_delivered(record: CallRecord) -> bool | None:
    """Return whether a call was answered or a user ended it, as NER counts; None if its record has no cause."""
    if record.answer_ms:
        return True
    if record.sip_code and record.q850_cause in _UNSPECIFIC_CAUSES:
        return record.sip_code in _USER_SIP_CODES
    return record.q850_cause in _USER_CAUSES if record.q850_cause else None
