"""Makes the messages that accompany a statement to a partner: prices that it lacks, and who signed.

Source: docs/settle/balances.md, "Agree on a balance".
"""

from collections.abc import Callable, Sequence
from itertools import chain, islice
from typing import Any, Final, cast

from ledgerd.base.runtime.clock import now_ms
from ledgerd.carrier.billing.formats.account_parts import (
    clean_actor,
)
from ledgerd.carrier.billing.formats.comments import normalize_comment
from ledgerd.carrier.billing.legs.call_database import DatabaseReader
from ledgerd.carrier.billing.postings.entries import Side, member_index, other_side
from ledgerd.carrier.settlement.agreements.terms_reader import find_reported_prices, iter_priced_calls
from ledgerd.carrier.settlement.calls.disputed_calls import iter_calls_unknown_to_partner
from ledgerd.carrier.settlement.messages.claims import CallList, split_for_messages
from ledgerd.carrier.settlement.messages.correspondence import Correspondence
from ledgerd.carrier.settlement.messages.encrypted_messages import MessageContents
from ledgerd.carrier.settlement.messages.partner_messages import SignedStep
from ledgerd.rating.periods import Days
from ledgerd.rating.schedule.rates import INCOMING

PRICE_MESSAGES_MAX: Final = 256
"""Largest number of messages with prices before a statement; each has about 700 calls."""
MESSAGE_CALLS_MAX: Final = 1_000


def signed_step(subject: bytes, step: str, actor: str, overrides: Sequence[str] = ()) -> MessageContents:
    """Return the message that records who takes a step."""
    accepted = [normalize_comment(text) for text in overrides]
    return MessageContents(account=SignedStep(subject, cast("Any", step), clean_actor(actor), now_ms(), accepted))


def list_unreported_prices(
    tables: DatabaseReader, own: str, partner: str, read_mail: Callable[[], Correspondence], days: Days
) -> list[MessageContents]:
    """Return messages with the destination and price of the calls whose called number the partner does not know.

    Calls are left out that the partner already has with their present price and direction. The most expensive come
    first, and no more than fit into PRICE_MESSAGES_MAX messages: the others follow once those have been sent.
    """
    side = member_index(own, partner)
    unknown = iter_calls_unknown_to_partner(tables, partner, days, own=side)
    if (first := next(unknown, None)) is None:
        return []
    reported = {
        one.place: (one.units, other_side(side) if one.direction == INCOMING else side)
        for one in find_reported_prices(partner, own, read_mail())
    }
    unreported = (
        call
        for call in chain([first], unknown)
        if (record := call.sides[side]) is not None
        and reported.get(record.record_place) != (record.amount, call.charged_by)
    )
    calls = list(islice(unreported, PRICE_MESSAGES_MAX * MESSAGE_CALLS_MAX))
    return [MessageContents(calls=CallList(part)) for part in split_for_messages(calls) if part]


def has_unreported_revisions(tables: DatabaseReader, own: str, partner: str, mail: Correspondence, days: Days) -> bool:
    """Return whether a price that we have reported has changed since, e.g. by a backdated agreement."""
    side = member_index(own, partner)
    reported = {one.place: one.units for one in find_reported_prices(partner, own, mail)}
    records = (call.sides[side] for call in iter_calls_unknown_to_partner(tables, partner, days, own=side))
    return any(record and reported.get(record.record_place, record.amount) != record.amount for record in records)


def last_revision_height(mail: Correspondence, member: str, side: Side) -> int:
    """Return the last block in which a member has changed a price that it had reported; 0 if it never has."""
    amounts = dict[str, int]()
    height = 0
    for message in sorted(mail.others.values(), key=lambda each: each.height):
        if message.sender == member:
            for record in filter(None, (call.sides[side] for call in iter_priced_calls(message.contents))):
                if amounts.get(record.record_place, record.amount) != record.amount:
                    height = message.height
                amounts[record.record_place] = record.amount
    return height
