"""Says what keeps the calls with a member from being compared, and whether its records stop or disagree.

Source: docs/operate/pairs.md, "Alerts".
"""

from collections.abc import Iterator
from typing import Final, NamedTuple

from ledger.util.time_units import MINUTE_MS
from ledgerd.base.runtime.clock import format_time
from ledgerd.base.schemas.pairs import PairAdvice
from ledgerd.pairs.counts import CallCounts
from ledgerd.records.partners.partner_references import LINKS_SINCE_VERSION
from ledgerd.records.vault.pair_settings import OPEN_END_MS, PairSettings

SILENCE_MS: Final = 30 * MINUTE_MS
SILENT_CALLS_MIN: Final = 3
DISAGREEING_PERCENT: Final = 2
DISAGREEING_CALLS_MIN: Final = 5
UPGRADE_COMMAND: Final = "ledgerctl upgrade propose --after-days 0 --governance-key FILE"


class Relation(NamedTuple):
    """What a node knows of the set-up with another member."""

    member_id: str
    partner: str
    settings: PairSettings
    version: int
    """The chain's version of the protocol."""
    has_agreement: bool = False


def advise_on_setup(relation: Relation) -> Iterator[PairAdvice]:
    """Yield the steps that are missing before calls are compared."""
    member_id, partner, settings, version, has_agreement = relation
    if has_agreement:
        return
    if version < LINKS_SINCE_VERSION:
        text = f"Records have no links on this chain, which is at protocol version {version}"
        yield PairAdvice("setup", text, "Propose the upgrade, and have the members approve it", UPGRADE_COMMAND)
    if all(trunk.partner != partner for trunk in settings.trunks.values()):
        text = f"You have no trunk for {partner}, so you mark no calls with it"
        yield PairAdvice("setup", text, "Add the addresses of its gateways", f"ledgerctl trunks add {partner} ADDRESS")
    is_marking = any(period.until_ms == OPEN_END_MS for period in settings.their_periods.get(partner, ()))
    if partner not in settings.public_keys:
        fix = "It needs a running standalone node of release 1.10 or later, with its submit key and its secret"
        yield PairAdvice("setup", f"{partner} has not published a pair key, so no calls with it are marked", fix)
    elif not is_marking and version >= LINKS_SINCE_VERSION:
        text = f"{partner} marks no calls with you at present, so none counts as missing"
        command = f"ledgerctl trunks add {member_id} ADDRESS"
        yield PairAdvice("setup", text, f"Ask {partner} to add a trunk for you", command)


def advise_on_calls(partner: str, counts: CallCounts, now_ms: int) -> Iterator[PairAdvice]:
    """Yield what the compared calls show."""
    if counts.has_changed_call_ids:
        text = f"The Call-IDs of some calls with {partner} do not match, so none of these counts as missing"
        fix = "If a gateway changes Call-IDs, both members must mark their trunk so. Otherwise, compare your clocks"
        yield PairAdvice("setup", text, fix, f"ledgerctl trunks add {partner} ADDRESS --changes-call-ids")
    for member_id, calls in counts.unmarked.items():
        other = "you" if member_id == partner else partner
        text = f"{member_id} has recorded {_calls(calls)} with {other} that its trunks do not cover"
        fix = f"{member_id} must add the missing address, or add the trunk on each of its nodes"
        yield PairAdvice("setup", text, fix, "ledgerctl trunks list")
    if calls := counts.reasons["clocks"]:
        text = f"Your clock and {partner}'s are over a minute apart, so {_calls(calls)} are not compared"
        yield PairAdvice("setup", text, "Synchronise the clocks of both members' SIP servers")
    if silence_ms(counts, now_ms) >= SILENCE_MS:
        since = format_time(counts.silent_since_ms or 0)
        text = f"{partner} has recorded none of your {_calls(counts.silent_calls)} with it since {since}"
        yield PairAdvice("stopped", text, f"Ask {partner} whether its CDRs still reach its node")
    disagreeing = sum(counts.calls[outcome] for outcome in ("differing", "only_ours", "only_theirs"))
    compared = disagreeing + counts.calls["paired"]
    if disagreeing >= DISAGREEING_CALLS_MIN and 100 * disagreeing > DISAGREEING_PERCENT * compared:
        text = f"{disagreeing:,} of {_calls(compared)} with {partner} differ, or are at only one member"
        yield PairAdvice("disagree", text, "Look at both records of these calls", f"ledgerctl pairs {partner}")


def silence_ms(counts: CallCounts, now_ms: int) -> int:
    """Return for how long a partner has marked none of our calls; 0 if those are too few to tell."""
    since_ms = counts.silent_since_ms
    return max(now_ms - since_ms, 0) if since_ms and counts.silent_calls >= SILENT_CALLS_MIN else 0


def _calls(count: int) -> str:
    return f"{count:,} call{'s' * (count != 1)}"
