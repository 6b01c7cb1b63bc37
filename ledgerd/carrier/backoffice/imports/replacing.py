"""Withdraws the recorded calls that some possible duplicates correct, so that these can be recorded in their place.

The calls are withdrawn first. After a crash, the dead letters are still open, and a second attempt completes the step.

Source: docs/operate/duplicates.md, "Possible duplicates".
"""

from collections import defaultdict
from collections.abc import Collection, Mapping
from typing import Final

from ledger.errors import FieldError
from ledgerd.carrier.backoffice.imports.undoing import withdraw_records
from ledgerd.carrier.backoffice.imports.undone_records import RecordFinder
from ledgerd.carrier.mediation.router.router import Router
from ledgerd.carrier.mediation.sources.file_release import UndoneRecord
from ledgerd.carrier.service.chain_runner import ChainRunner
from ledgerd.cdr.platforms.leg_direction import INCOMING, OUTGOING

REASON: Final = "Replaced by a corrected CDR"
_DIRECTIONS: Final = (INCOMING, OUTGOING)


def withdraw_replaced_calls(
    router: Router, runners: Mapping[str, ChainRunner], documents: Collection[bytes], actor: str
) -> None:
    """Withdraw the sides that some doubtful CDRs may repeat, or none of them. Blocks; raises LedgerError."""
    delivered = router.store.earlier.delivered
    claims = delivered.doubts.claims_of(documents)
    hashes = {each for claim in claims for each in claim.hashes}
    if any(delivered.doubts.hash_of(document) not in hashes for document in documents):
        raise FieldError(
            "the call that a CDR would replace is no longer known",
            where="action",
            hint="Withdraw the wrong call with a correction, and record the CDR as a further call",
        )
    directions = defaultdict[tuple[int, int], set[str]](lambda: {""})
    for claim in claims:
        place, name = claim.claimed
        directions[name].add(_DIRECTIONS[place])
    found = delivered.find({key for key, _ in directions}, {})
    sightings = sorted((found[name] for name in directions if name in found), key=lambda each: each.cdr.setup_ms)
    sides = RecordFinder(runners, delivered.keys).find(sightings)
    claimed = [side for side in sides if side.direction in directions[side.sighting.name]]
    if len(sightings) < len(directions) or any(side.record is None for side in claimed):
        raise FieldError("a call to replace is not in its account yet", where="action", hint="Retry in a minute")
    by_account = defaultdict[tuple[str, str], list[UndoneRecord]](list)
    for side in claimed:
        if side.record is not None:
            by_account[side.record.chain, side.record.partner].append(side.record)
    for records in by_account.values():
        withdraw_records(runners, records, reason=REASON, actor=actor, reason_for_partners=REASON)
