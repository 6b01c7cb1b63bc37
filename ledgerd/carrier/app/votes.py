"""The votes that await the carrier's approval, as tasks and notifications.

Source: docs/operate/members.md, "See members and votes".
"""

from collections.abc import Iterator

from ledger.util.time_units import DAY_MS
from ledgerd.base.schemas.governance import OpenVote
from ledgerd.carrier.billing.books.reminders import Reminder
from ledgerd.carrier.installation.service_status import ServiceTask
from ledgerd.carrier.service.carrier_service import CarrierService
from ledgerd.node.api.governance.rules_and_votes import votes_of
from ledgerd.rating.periods import format_day


def vote_tasks(service: CarrierService) -> Iterator[ServiceTask]:
    """Yield a task for each vote that awaits the carrier."""
    for chain, vote in _awaiting_votes(service):
        detail = f"Changes: {'; '.join(vote.changes)}. {_deadline(vote)}"
        yield ServiceTask("vote", _title(chain), detail, _page(chain))


def vote_reminders(service: CarrierService, time_ms: int) -> Iterator[Reminder]:
    """Yield a notification for each such vote, which is repeated on its last day.

    It does not quote the changes, because a rule can contain another member's free text.
    """
    for chain, vote in _awaiting_votes(service):
        is_last = vote.lapses_ms - time_ms <= DAY_MS
        subject = "the rules" if vote.kind == "decision" else "members, seats or allowances"
        yield Reminder(
            event="vote lapses soon" if is_last else "vote opened",
            partner="",
            title=f"Less than one day left to vote on {chain}" if is_last else _title(chain),
            text=f"{_title(chain)}: {vote.kind} {vote.vote_id[:16]} would change {subject}. {_deadline(vote)}",
            page=_page(chain),
            key=f"{format_day(vote.lapses_ms // DAY_MS)} vote {chain} {vote.vote_id}",
            marks=("first", "last") if is_last else ("first",),
        )


def _awaiting_votes(service: CarrierService) -> Iterator[tuple[str, OpenVote]]:
    for chain, runner in sorted(service.chains.items()):
        if runner.running is not None and chain not in service.closed:
            node = runner.running.node
            yield from ((chain, vote) for vote in votes_of(node) if node.member_id in vote.awaits)


def _title(chain: str) -> str:
    return f"A vote on the chain {chain} awaits your approval"


def _deadline(vote: OpenVote) -> str:
    return f"It lapses on {format_day(vote.lapses_ms // DAY_MS)}."


def _page(chain: str) -> str:
    return f"chains/{chain}/#/governance"
