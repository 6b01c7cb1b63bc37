"""Keeps what prices a person's calls in own accounts, and what recognises their copies, before the person is erased.

Source: docs/settle/own-statements.md, "Erased numbers".
"""

from collections.abc import Mapping
from contextlib import nullcontext
from functools import partial
from typing import Final

from ledger.storage.durable_files import is_present
from ledgerd.base.runtime.keyfile import read_secret
from ledgerd.base.runtime.spool_files import ROUTER_COPIES
from ledgerd.carrier.billing.journal.own_accounts import OwnAccount, OwnAccounts
from ledgerd.carrier.billing.legs.call_database import FILE_NAME, open_read_only
from ledgerd.carrier.billing.legs.erased_calls import KeptNumber, keep_numbers, read_kept_numbers, read_recorded_times
from ledgerd.carrier.billing.legs.leg import PortedNumber
from ledgerd.carrier.billing.legs.pricing import NORTH_AMERICA, digits_to_keep
from ledgerd.carrier.billing.terms.partner_terms import PartnerTerms
from ledgerd.carrier.installation.directory import Carrier
from ledgerd.carrier.mediation.duplicates.delivered_calls import DeliveredCalls
from ledgerd.carrier.mediation.routed_calls.shared_vaults import shared_vault
from ledgerd.carrier.mediation.router.recovery.erased_cdrs import ErasedCdrs
from ledgerd.carrier.mediation.router.recovery.table_copies import TableCopies
from ledgerd.carrier.service.carrier_service import CarrierService
from ledgerd.carrier.upkeep.erasures.whole_carrier import ErasedCalls, RatedNumber
from ledgerd.rating.schedule.rates import Tariff
from ledgerd.records.vault.call_destinations import shown_digits

SYNC_WAIT_S: Final = 10.0


def keep_prices(carrier: Carrier, service: CarrierService | None, calls: ErasedCalls) -> None:
    """Store the digits of some calls in their accounts, and set their fingerprints aside. Blocks; raises LedgerError.

    service: None if none is running.
    """
    runner = None if service is None else service.own_runner
    chain = carrier.own_chain
    follower = None if runner is None else runner.settlement.follower
    path = chain.settlement / FILE_NAME
    if follower is None and not is_present(path):
        return
    if follower is not None and runner is not None and (running := runner.running) is not None:
        follower.wait_until_synced(running.node.engine.final.height, SYNC_WAIT_S)
    accounts = OwnAccounts(chain.settlement, read_secret(chain.member_secret), carrier.name)
    with open_read_only(path) if follower is None else nullcontext(follower.tables) as tables:
        keep_numbers(
            accounts,
            tables,
            as_callee=calls.as_callee,
            as_caller=calls.as_caller,
            correct=partial(_by_vault, calls.numbers),
        )
        times = read_recorded_times(tables, [*calls.as_callee, *calls.as_caller])
    if service is not None:
        service.router.store.erased_cdrs.keep(times)
        service.router.store.copies.save()
    elif times and is_present(carrier.spool / "vault" / "vault.sqlite"):
        with shared_vault(carrier.spool / "vault", read_secret(carrier.secret)) as vault:
            erased = ErasedCdrs(vault, DeliveredCalls(vault))
            copies = TableCopies(vault, carrier.path / ROUTER_COPIES)
            erased.keep(times)
            copies.save()


def _by_vault(numbers: Mapping[str, RatedNumber], account: OwnAccount, place: str, stored: KeptNumber) -> KeptNumber:
    """Return the digits of a call as the vault has them. A change of those in its leg could not be shown later."""
    if (number := numbers.get(place)) is None or (schedule := account.schedule.read()) is None:
        return stored
    rates = schedule.rates(Tariff(account.partner, stored.known.direction, stored.known.product))
    digits_max = PartnerTerms(account.partner, 0, schedule=schedule).digits

    def first_digits(digits: str, in_leg: str) -> str:
        needed = digits_to_keep(digits[:digits_max], shown_digits(digits), [rates.pricer([digits])]) or ""
        return digits[: max(len(needed), len(in_leg))]

    in_leg = stored.ported or PortedNumber(stored.known.prefix, "")
    dialled = first_digits(number.dialled, in_leg.dialled)
    if number.lrn is None or not dialled.startswith(NORTH_AMERICA):
        return KeptNumber(stored.known._replace(prefix=dialled), None)
    if not number.lrn:
        # An erasure of the caller has taken it, and has kept its digits.
        earlier = read_kept_numbers(account.journal).get(place)
        lrn = earlier.ported.lrn if earlier and earlier.ported else ""
    else:
        lrn = first_digits(number.lrn, in_leg.lrn)
    prefix = lrn if lrn and stored.known.prefix == in_leg.lrn else dialled
    return KeptNumber(stored.known._replace(prefix=prefix), PortedNumber(dialled, lrn))
