"""Refuses a change after which the producers that are up would be no quorum, and warns of one that weakens the chain.

Source: docs/operate/members.md, "Changes that would halt the chain".
"""

import sys
from collections.abc import Callable, Mapping
from typing import Annotated, Any, Final
from urllib.parse import urlencode

import typer

from consensus.votes import faults_tolerated
from ledger.codec import Wire, encode
from ledger.errors import ConfigError
from ledger.state.governance_payloads import Approval, CandidateChange, Delegations, KeyChanges, KeyOperation
from ledger.state_entries import Proposal, ProposalAction
from ledger.transaction import Kind
from ledgerd.base.runtime.count_format import format_count
from ledgerd.remote.api_client import ApiFault

FORECAST_PATH: Final = "/v1/producers/forecast"
ELECTION_ACTIONS: Final = frozenset({ProposalAction.REMOVE, ProposalAction.REWEIGH, ProposalAction.SEATS})
NOT_CHECKED: Final = "this change can halt the chain if a producer is down"

Force = Annotated[
    bool, typer.Option("--force", help="Go ahead even if the change would halt the chain, and ask no questions.")
]
Get = Callable[[str], Any]
"""Returns a node's answer at a path."""


def affects_election(payload: Wire) -> bool:
    """Return whether a transaction can change which members vote."""
    if isinstance(payload, Proposal):
        return payload.action in ELECTION_ACTIONS
    return isinstance(payload, CandidateChange | Delegations | Approval) or _is_revocation(payload)


def _is_revocation(payload: Wire) -> bool:
    changes = payload.changes if isinstance(payload, KeyChanges) else []
    return any(change.operation is KeyOperation.REVOKE for change in changes)


def check_transaction(
    get: Get, kind: Kind, payload: Wire, *, member_id: str, is_forced: bool, only_warns: bool = False
) -> None:
    """Check what a transaction does at the next election. Raises ConfigError if it would halt the chain."""
    if affects_election(payload):
        query = {"member_id": member_id, "kind": kind.name.lower(), "item": encode(payload).hex()}
        # A stolen key must be revocable at any time.
        _check(get, query, is_forced=is_forced, only_warns=only_warns or _is_revocation(payload))


def check_seats(get: Get, seats: int, *, is_forced: bool) -> None:
    """Check a decision that sets the number of seats. Raises ConfigError if it would halt the chain."""
    _check(get, {"seats": str(seats)}, is_forced=is_forced, only_warns=False)


def warn_unchecked(payload: Wire) -> None:
    """Warn that a transaction that is signed without a node has not been checked."""
    if affects_election(payload):
        _warn(f"{NOT_CHECKED}. That cannot be checked offline, so ledgerctl submit-transaction checks it")


def _check(get: Get, query: Mapping[str, str], *, is_forced: bool, only_warns: bool) -> None:
    try:
        before = get(FORECAST_PATH)
        after = get(f"{FORECAST_PATH}?{urlencode(query)}")
    except ApiFault as error:
        if error.status not in {400, 422}:
            raise
        # An invalid change is refused when it is submitted, with the node's reason.
        return
    # A step that only brings a halted chain closer to a quorum must not be refused.
    is_other_set = set(after["voters"]) != set(before["voters"])
    halts = is_other_set and _missing_votes(after) >= max(1, _missing_votes(before))
    if halts and not (is_forced or only_warns):
        hint = "Wait until enough of them are up, or remove those that are gone for good first. --force overrides this"
        raise ConfigError(_describe_halt(after), hint=hint)
    warning = _describe_halt(after) if halts else _describe_weakening(before["seats"], after["seats"])
    if warning:
        _warn(warning)
        if sys.stdin.isatty() and not is_forced:
            typer.confirm("Continue?", abort=True, err=True)


def _missing_votes(forecast: Mapping[str, Any]) -> int:
    return int(forecast["quorum"]) - (len(forecast["voters"]) - len(forecast["down"]))


def _describe_halt(forecast: Mapping[str, Any]) -> str:
    down = sorted(forecast["down"])
    return (
        f"this change would halt the chain at the next election: finality would need {forecast['quorum']} of "
        f"{', '.join(sorted(forecast['voters']))}, but {', '.join(down)} {'is' if len(down) == 1 else 'are'} down "
        "or not voting"
    )


def _describe_weakening(seats_before: list[str], seats_after: list[str]) -> str:
    """Return a sentence if the chain would tolerate fewer failures; else an empty text."""
    before = faults_tolerated(len(seats_before))
    after = faults_tolerated(len(seats_after))
    if after >= before:
        return ""
    lost = ", ".join(sorted(set(seats_before) - set(seats_after)))
    bears = format_count(after, "failure") if after else "no failures, so finality stops if any producer is down"
    return f"without {lost} as a producer, the chain tolerates {bears}. It currently tolerates {before}"


def _warn(text: str) -> None:
    typer.echo(f"Warning: {text}", err=True)
