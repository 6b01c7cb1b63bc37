"""Compares the switch's figures for calls that got their trunk or rate, or other rates, after their file was read.

Each call is found in the accounts by its times and its tag, and priced by the digits that its account has.

Source: docs/connect/import.md, "The switch's own charges".
"""

from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from fractions import Fraction
from typing import Final

from msgspec.structs import replace

from ledger.errors import StoreError
from ledger.partner_references import NO_CALLER_NUMBER, NUMBER_DIGITS, UNKNOWN_ORIGIN
from ledger.util.time_units import DAY_MS
from ledgerd.carrier.backoffice.imports.checks.call_tags import TAGS
from ledgerd.carrier.backoffice.imports.checks.charge_comparison import ChargeCheck, check_charges, digest_of_rates
from ledgerd.carrier.backoffice.imports.checks.source_messages import StatedCharge, StatedCharges, UnpricedCharge
from ledgerd.carrier.billing.formats.account_parts import SHIFT_DAYS
from ledgerd.carrier.mediation.routed_calls.quotes import QuotedCall
from ledgerd.carrier.mediation.router.router import Router
from ledgerd.carrier.mediation.sources.doubts import DifferingAccount
from ledgerd.carrier.mediation.sources.waiting_charges import WaitingCharge
from ledgerd.carrier.service.partner_rates import ChainHost, quote_calls
from ledgerd.carrier.service.recorded_calls import query_calls

COMPARED_SHARE_MIN: Final = Fraction(9, 10)
_QUERY: Final = """
    SELECT setup_ms, call_id, partner, direction, coalesce(product, ''), prefix, origin, answer_ms, talk_ms
    FROM (
        SELECT partner, place, start_ms - coalesce(shift_ms, 0) AS setup_ms, origin, answer_ms, talk_ms
        FROM book.seen WHERE is_ours AND start_ms BETWEEN $low AND $high AND answer_ms IS NOT NULL
            AND setup_ms IN (SELECT unnest(string_split($setups, ' '))::BIGINT)
    ) JOIN (
        SELECT partner, record_ours AS place, call_id, direction, product, prefix FROM book.call_row
        WHERE start_ms BETWEEN $low AND $high AND outcome <> 'duplicate' AND seconds_ours > 0 AND price_ours IS NOT NULL
    ) USING (partner, place)"""

_Sides = Mapping[tuple[int, int], Sequence[tuple[int | None, QuotedCall]]]
"""The priced sides of recorded calls with any ID of their call, by their setup time and their duration in seconds."""


def compare_waiting_charges(service: ChainHost, span_ms: tuple[int, int], router: Router) -> None:
    """Compare the calls of a span of time that can now be priced, and store the doubts. Blocks; raises StoreError."""
    sources = router.store.sources
    if not (by_file := sources.charges.read(*span_ms)):
        return
    waiting = {charge_id: charge for charges in by_file.values() for charge_id, charge in charges.items()}
    # A call leaves the held ones only after its last side was passed on.
    held_ms = _read_held_setups(router) if any(charge.may_be_other_side for charge in waiting.values()) else set()
    sides = _read_sides(service, {charge.setup_ms for charge in waiting.values()})
    calls = {key: call for key, charge in waiting.items() if (call := _find_side(charge, sides, held_ms))}
    priced = {key for key, quote in zip(calls, quote_calls(service, [*calls.values()]), strict=True) if quote}
    for (source, file), charges in by_file.items():
        if not (own := {key: charges[key] for key in charges.keys() & priced}):
            continue
        check = _check(service, [(calls[key], charge) for key, charge in own.items()])
        with router.vault.transaction() as db:
            sources.doubts.add(db, file, source, check.doubts, _differing_accounts(check))
            sources.charges.remove(db, own)


def compare_accounts_again(service: ChainHost, partner: str, router: Router) -> None:
    """Compare the accounts that differ again if their rates have changed. Blocks; raises StoreError.

    partner: whose accounts to compare; empty for all.
    """
    doubts = router.store.sources.doubts
    for stored in doubts.read_accounts():
        account = stored.account
        is_concerned = partner in {"", account.partner} and bool(account.charges)
        if not is_concerned or digest_of_rates(service, account) == account.rates_digest:
            continue
        sides = _read_sides(service, {charge.setup_ms for charge in account.charges})
        found = [(call, charge) for charge in account.charges if (call := _find_side(charge, sides, ()))]
        check = _check(service, found)
        # A few calls have no single side. If many lack one or a price, the account cannot be judged at present.
        if len(found) - check.comparison.unpriced < COMPARED_SHARE_MIN * len(account.charges):
            continue
        # The digest stays, so that the next comparison sees calls that are still being priced again.
        accounts = [replace(each, rates_digest=account.rates_digest) for each in _differing_accounts(check)]
        if accounts != [account]:
            doubts.replace_account(stored, accounts)


def _check(service: ChainHost, charges: Sequence[tuple[QuotedCall, WaitingCharge]]) -> ChargeCheck:
    # The charges have their tags already, so they need no Call-ID.
    stated = [
        StatedCharge(call, charge.amount, charge.billed_s, (), UnpricedCharge("", charge)) for call, charge in charges
    ]
    return check_charges(service, StatedCharges(stated, 0, max((charge.step for _, charge in charges), default=1)))


def _differing_accounts(check: ChargeCheck) -> list[DifferingAccount]:
    return [replace(account, charges=[each.charge for each in charges]) for account, charges in check.differing]


def _read_held_setups(router: Router) -> set[int]:
    with router.vault.read_connection() as db:
        return {setup_ms for (setup_ms,) in db.execute("SELECT DISTINCT setup_ms FROM held_call")}


def _read_sides(service: ChainHost, setups_ms: Collection[int]) -> _Sides:
    sides = defaultdict[tuple[int, int], list[tuple[int | None, QuotedCall]]](list)
    margin_ms = SHIFT_DAYS * DAY_MS
    values = {
        "low": min(setups_ms) - margin_ms,
        "high": max(setups_ms) + margin_ms,
        "setups": " ".join(map(str, setups_ms)),
    }
    for chain, runner in list(service.chains.items()):
        # While a chain's calls cannot be read, its periods cannot be closed either.
        with suppress(StoreError):
            rows = query_calls(follower, chain, _QUERY, values) if (follower := runner.settlement.follower) else []
            for setup_ms, call_id, partner, direction, product, prefix, origin, answer_ms, talk_ms in rows:
                call = QuotedCall(
                    partner=partner,
                    direction=direction,
                    product=product,
                    called=prefix or "",
                    caller=_caller_with(origin),
                    answer_ms=answer_ms,
                    talk_ms=talk_ms,
                )
                sides[setup_ms, (talk_ms + 999) // 1000].append((call_id, call))
    return sides


def _caller_with(origin: int | None) -> str:
    """Return a number whose ``caller_prefix`` is an origin."""
    if origin == NO_CALLER_NUMBER:
        return ""
    padding = "0" * NUMBER_DIGITS[0]
    return padding if origin in {None, UNKNOWN_ORIGIN} else f"+{origin}{padding}"


def _find_side(charge: WaitingCharge, sides: _Sides, held_ms: Collection[int]) -> QuotedCall | None:
    """Return the recorded side that a switch's figures are for; None unless there is exactly one."""
    same_times = sides.get((charge.setup_ms, charge.seconds), ())
    of_call = [side for call_id, side in same_times if call_id is None or call_id % TAGS == charge.tag]
    matches = [side for side in of_call if side.direction == charge.direction]
    if not matches and charge.may_be_other_side and charge.setup_ms not in held_ms:
        matches = of_call
    return matches[0] if len(matches) == 1 else None
