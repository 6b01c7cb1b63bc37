"""Collects the evidence in our own records that calls have the wrong direction, or are rated by the wrong number.

Source: docs/settle/balances.md, "Amounts in doubt".
"""

from collections.abc import Iterator

from ledgerd.base.runtime.clock import now_ms
from ledgerd.carrier.billing.legs.ported_calls import count_unless_any_is_ported
from ledgerd.carrier.billing.postings.directions import find_assumed, is_to_be_billed
from ledgerd.carrier.billing.postings.lines import describe_size
from ledgerd.carrier.billing.postings.views import Gap
from ledgerd.carrier.billing.statements.account_state import AccountState
from ledgerd.carrier.billing.sums.account_calls import read_assumed_calls
from ledgerd.rating.decks.deck_choices import BY_LRN
from ledgerd.rating.periods import Days
from ledgerd.rating.schedule.rates import INCOMING
from ledgerd.rating.schedule.store import Schedule


def find_assumed_directions(account: AccountState, days: Days | None) -> Iterator[Gap]:
    """Yield the doubt about unbilled calls whose direction no trunk confirms. days: None for the whole account."""
    books = account.books
    today = account.calendar.day_of(now_ms())
    # The direction of the calls that a statement has billed is confirmed by its signatures.
    cut_off = max((each.height for each in books.in_force), default=0)
    assumed = read_assumed_calls(account.tables, account.partner, today, cut_off)
    yield from find_assumed([each for each in assumed if is_to_be_billed(books, each.day, each.height, days)])


def find_missing_lrns(account: AccountState, schedule: Schedule, days: Days) -> Iterator[Gap]:
    """Yield a doubt for each tariff that rates by LRN, if none of its calls since then is ported."""
    tariffs = {upload.tariff for upload in schedule.uploads if upload.terms.rate_by == BY_LRN or upload.answer}
    for tariff in sorted(tariffs):
        from_ms = account.calendar.start_ms(days[0])
        until_ms = account.calendar.start_ms(days[1] + 1)
        rates = schedule.rates(tariff)
        since_ms = until_ms
        for upload in rates.uploads_between(from_ms, until_ms):
            if rates.rate_by(upload.from_ms) != BY_LRN:
                break
            since_ms = upload.from_ms
        calls, seconds = count_unless_any_is_ported(account.tables, tariff, max(from_ms, since_ms), until_ms)
        if calls:
            text = (
                f"Amount in doubt: the rates apply to the LRN, but {describe_size(calls, seconds)} "
                f"{'from' if tariff.direction == INCOMING else 'to'} {tariff.partner} had to be rated by the dialled "
                "number, and no call is ported. Check that your CDRs include the LRN"
            )
            yield Gap("lrn", calls, seconds, text)
