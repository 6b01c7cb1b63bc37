"""Carries out the decisions to apply the trunks whose commands have failed or were killed.

Source: docs/adr/0068.
"""

from ledger.errors import ConfigError, LedgerError
from ledger.util.time_units import DAY_MS
from ledgerd.base.runtime.clock import now_ms
from ledgerd.base.runtime.logs import get_log
from ledgerd.carrier.billing.corrections.open_reroutings import OpenReroutings
from ledgerd.carrier.billing.corrections.reassignment import reassign_records
from ledgerd.carrier.billing.corrections.rerouting import resume_rerouting
from ledgerd.carrier.billing.findings import Finding
from ledgerd.carrier.billing.statements.own_account_log import OwnAccountLog
from ledgerd.carrier.installation.reconciliation import Size
from ledgerd.carrier.service.carrier_service import CarrierService
from ledgerd.carrier.service.chain_calls import PASSING_MS
from ledgerd.carrier.service.router_client import RouterClient


def open_reroutings(service: CarrierService) -> OpenReroutings:
    """Return the open decisions of the own accounts."""
    return OpenReroutings(service.carrier.own_chain.settlement)


def resume_interrupted(service: CarrierService) -> None:
    """Take the remaining steps of each such decision. One that fails stays open. Blocks; raises StoreError."""
    decisions = open_reroutings(service)
    log = get_log("service")
    followers = {name: runner.settlement.follower for name, runner in dict(service.chains).items()}
    if (own := followers.get(service.carrier.own_chain.name)) is None:
        return
    # Any account may have one of the calls. A chain that does not start is waited for as long as readers wait.
    if not (service.move_gate.is_open or all(each and each.caught_up.is_set() for each in followers.values())):
        return
    for decision in decisions.read_interrupted():
        assert isinstance(own.settlement, OwnAccountLog)
        try:
            if decision.reassigned:
                reassign_records(own.settlement, decision)
            else:
                for calls in resume_rerouting(
                    own.settlement, own.tables, RouterClient(own.settlement), decision
                ).stranded:
                    log.warning("moving calls failed", partner=decision.partner, error=calls.text)
        except LedgerError as error:
            log.warning("moving calls failed", partner=decision.partner, error=error.sentence())
            # Retrying would not help, e.g. because the partner has been removed.
            if isinstance(error, ConfigError):
                decisions.finish(decision)
        else:
            decisions.finish(decision)


def find_unfinished(service: CarrierService) -> list[Finding]:
    """Return the calls of the open decisions. At first, they may be any partner's. Blocks; raises StoreError."""
    missing = []
    for decision in open_reroutings(service).read():
        # The account's days may begin before or after those in UTC.
        span = (decision.days[0] - 1) * DAY_MS, (decision.days[1] + 2) * DAY_MS
        if now_ms() - decision.began_ms < PASSING_MS:
            missing.append(Finding("waiting", "", *span, Size(decision.calls)))
        else:
            missing.append(Finding("moving", decision.partner, *span, Size(decision.calls)))
    return missing
