"""Recognises transactions with emergency calls, which have priority and are in the next block.

Only short transactions without other calls count. Producers follow this voluntarily: a block in another order is valid
too.

Source: docs/spec/consensus.md, "When a block is sealed".
"""

import re
from collections.abc import Sequence
from typing import Final

from ledger.cdr import RECORD_BYTES_MAX, RECORD_TYPES, CallRecord, Service

URGENT_RECORDS_MAX: Final = 32
"""Most records in a transaction with priority, so that it never delays others much."""
URGENT_BYTES_MAX: Final = URGENT_RECORDS_MAX * RECORD_BYTES_MAX

_BEGINNINGS: Final = tuple(
    bytes([0xDC, 0, len(kind.__struct_fields__), version, Service.EMERGENCY]) for version, kind in RECORD_TYPES.items()
)
"""The first bytes of encoded emergency records: the number of fields, version, service."""
_ANY_BEGINNING: Final = re.compile(b"|".join(map(re.escape, _BEGINNINGS)))


def are_all_emergency(records: Sequence[CallRecord]) -> bool:
    """Return whether all records are of emergency calls, and few enough to have priority; False without records."""
    return 0 < len(records) <= URGENT_RECORDS_MAX and all(record.service == Service.EMERGENCY for record in records)


def is_urgent_record(data: bytes) -> bool:
    """Tell whether an encoded record is of an emergency call."""
    return data.startswith(_BEGINNINGS)


def may_be_urgent(raw: bytes) -> bool:
    """Return whether an encoded transaction may have emergency records, without decoding it.

    It may return True by mistake, if other bytes look the same. The transaction is then only checked earlier than
    necessary.
    """
    return len(raw) <= URGENT_BYTES_MAX and _ANY_BEGINNING.search(raw) is not None
