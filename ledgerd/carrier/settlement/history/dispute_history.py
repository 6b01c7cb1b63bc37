"""Reads disputes from the chain, with the messages that belong to their steps.

Source: docs/settle/disputes.md, "Open a dispute".
"""

from collections.abc import Sequence
from itertools import combinations
from operator import attrgetter
from typing import Any, Final, NamedTuple

from ledger.errors import ConfigError
from ledger.state.agreements import Offer, pair_of
from ledger.state.disputes import dispute_at
from ledger.state_entries import DisputeStage, DisputeState
from ledger.texts import Command, Setting, Text
from ledger.util.time_units import DAY_MS
from ledgerd.base.runtime.clock import now_ms
from ledgerd.carrier.billing.formats.comments import comment_text
from ledgerd.carrier.billing.formats.statement import Statement
from ledgerd.carrier.billing.postings.books import ClaimedCall, Ruling
from ledgerd.carrier.billing.postings.entries import Side
from ledgerd.carrier.settlement.messages.claims import (
    Award,
    Claim,
    DisputedCall,
    award_document_digest,
    is_claim_consistent,
)
from ledgerd.carrier.settlement.messages.correspondence import Correspondence
from ledgerd.carrier.settlement.messages.partner_messages import SignedStep
from ledgerd.carrier.settlement.messages.settlement_client import SettlementClient
from ledgerd.rating.periods import Days

_STAGE_AFTER: Final = {
    "open": DisputeStage.WAITING,
    "counter": DisputeStage.WAITING,
    "reject": DisputeStage.REJECTED,
    "refer": DisputeStage.REFERRED,
    "accept": DisputeStage.ACCEPTED,
    "withdraw": DisputeStage.WITHDRAWN,
    "decide": DisputeStage.DECIDED,
}


class DisputeEvent(NamedTuple):
    """A step in a dispute, with the claim, award or comment that belongs to it."""

    time_ms: int
    member_id: str
    step: str
    claim: Claim | None
    award: Award | None
    words: str
    height: int = 0
    actor: str = ""
    """Who took the step, if the carrier has recorded it."""


class DisputeCase(NamedTuple):
    """A dispute, with the messages that belong to it.

    Attributes:
        pair: the two carriers, sorted by name.
        state: the present state; a dispute whose deadline has passed has ended.
        statement: the disputed statement; None if it is unknown.
        claim: the claim that opened the dispute; None if its message is missing or invalid.
        standing: the last claim or counter-offer.
        award: the arbiter's decision, None if there is none or it is unknown.
        course: all steps, the earliest first.
        currency: of all amounts; empty if the statement is unknown.
        replaces: the ID of the rejected claim for which this is a lower offer; ``replaced_by`` is the reverse.
    """

    partner: str
    pair: tuple[str, str]
    state: DisputeState
    statement: Statement | None
    claim: Claim | None
    standing: Claim | None
    award: Award | None
    course: list[DisputeEvent]
    currency: str = ""
    replaces: bytes = b""
    replaced_by: bytes = b""

    @property
    def opener(self) -> str:
        """Return the member that opened the dispute."""
        return self.pair[self.state.opened_by]

    @property
    def days(self) -> Days | None:
        """Return the first and the last day of the disputed statement."""
        return None if self.statement is None else (self.statement.period.first_day, self.statement.period.last_day)

    @property
    def result(self) -> int | None:
        """Return the amount credited to the opener, in 10^-4 of the currency.

        None if the dispute has not ended, or if the arbiter's award is unknown.
        """
        match self.state.stage:
            case DisputeStage.ACCEPTED:
                # A claim whose message cannot be read is worth nothing.
                return 0 if self.standing is None else self.standing.amount
            case DisputeStage.DROPPED | DisputeStage.WITHDRAWN:
                return 0
            case DisputeStage.DECIDED:
                return None if self.award is None else self.award.amount
        return None


def read_disputes(
    settlement: SettlementClient,
    partner: str,
    mail: Correspondence | None = None,
    agreements: Sequence[tuple[int, Offer]] = (),
) -> list[DisputeCase]:
    """Return the disputes with a partner, the earliest first.

    agreements: the accepted offers with their blocks. With them, disputes are included that ended so long ago that the
    chain's state no longer has them.
    """
    states = {state.dispute_id.hex(): state for state in settlement.disputes_with(partner)}
    if not states and not agreements:
        return []
    mail = mail or settlement.correspondence(partner)
    steps = dict[str, list[dict[str, Any]]]()
    for step in settlement.dispute_steps_with(partner):
        steps.setdefault(step["dispute_id"], []).append(step)
    pair = pair_of(settlement.member_id, partner)
    cases = []
    for name in dict.fromkeys([*steps, *states]):
        state = states.get(name) or _restore_state(pair, steps[name], mail, agreements)
        if state is not None:
            cases.append(_make_case(partner, pair, dispute_at(state, now_ms()), mail, steps.get(name, [])))
    return _link_lower_offers(cases)


def _link_lower_offers(cases: Sequence[DisputeCase]) -> list[DisputeCase]:
    """Return disputes in which a lower offer and the claim that it replaces name each other. No message says so."""
    linked = list(cases)
    for (old_place, old), (new_place, new) in combinations(enumerate(cases), 2):
        if _is_lower_offer(new, old):
            linked[old_place] = linked[old_place]._replace(replaced_by=new.state.dispute_id)
            linked[new_place] = linked[new_place]._replace(replaces=old.state.dispute_id)
    return linked


def _is_lower_offer(new: DisputeCase, old: DisputeCase) -> bool:
    """Return whether a claim was opened between the rejection and the withdrawal of a higher one for the same."""
    if [event.step for event in old.course[-2:]] != ["reject", "withdraw"] or not new.course:
        return False
    if old.claim is None or old.standing is None or new.claim is None:
        return False
    subject_of = attrgetter("opener", "days", "claim.reason", "claim.whole", "claim.count")
    rejection, withdrawal = old.course[-2:]
    is_between = rejection.height <= new.course[0].height <= withdrawal.height
    return is_between and subject_of(new) == subject_of(old) and new.claim.amount < old.standing.amount


def _restore_state(
    pair: tuple[str, str], steps: Sequence[dict[str, Any]], mail: Correspondence, offers: Sequence[tuple[int, Offer]]
) -> DisputeState | None:
    """Return the state of a dispute after its last step; None if its claim or its agreement is unknown."""
    first = steps[0]
    last = steps[-1]
    rules = [offer.disputes for height, offer in offers if height <= first["height"]]
    if first["step"] != "open" or not rules:
        return None
    document = bytes.fromhex(first["document"])
    claim = _read_claim(mail, document, first["sender"], None, None)
    if claim is None:
        return None
    opener: Side = 0 if first["sender"] == pair[0] else 1
    stage = _STAGE_AFTER[last["step"]]
    due_ms = last["time_ms"] + rules[-1].answer_days * DAY_MS if stage < DisputeStage.REFERRED else None
    name = bytes.fromhex(first["dispute_id"])
    return DisputeState(
        dispute_id=name,
        opened_by=opener,
        said_by=opener,
        reason=claim.reason,
        statement=claim.statement,
        document=document,
        stage=stage,
        changed_ms=last["time_ms"],
        due_ms=due_ms,
        rules=rules[-1],
    )


def find_dispute(settlement: SettlementClient, dispute_id: str, partner: str = "") -> DisputeCase:
    """Return the dispute whose id begins with ``dispute_id``. Raises ConfigError unless there is exactly one."""
    partners = [partner] if partner else sorted(settlement.partners())
    cases = [case for each in partners for case in read_disputes(settlement, each)]
    found = [case for case in cases if case.state.dispute_id.hex().startswith(dispute_id.lower())]
    if len(found) != 1 or not dispute_id:
        expected = ", ".join(case.state.dispute_id.hex()[:8] for case in found or cases) or "a dispute"
        what = "ambiguous dispute id" if len(found) > 1 else "no such dispute"
        hint = Text(
            "Run ",
            Command("ledgerctl dispute list"),
            " to see all disputes",
            otherwise="The Disputes page lists all disputes",
        )
        raise ConfigError(what, where=Setting("id", option="ID"), expected=expected, actual=dispute_id, hint=hint)
    return found[0]


def make_rulings(cases: Sequence[DisputeCase], mail: Correspondence) -> list[Ruling]:
    """Return what some disputes mean for the account."""
    return [ruling for case in cases if (ruling := make_ruling(case, mail)) is not None]


def make_ruling(case: DisputeCase, mail: Correspondence) -> Ruling | None:
    """Return what a dispute means for the account; None if its claim or its statement is unknown."""
    claim = case.claim
    days = case.days
    stage = case.state.stage
    if claim is None or days is None:
        return None
    has_lapsed = stage in {DisputeStage.WITHDRAWN, DisputeStage.DROPPED}
    return Ruling(
        dispute_id=case.state.dispute_id,
        opener=case.state.opened_by,
        outcome="lapsed" if has_lapsed else "open" if case.result is None else "settled",
        day=days[1],
        currency=case.currency,
        height=case.course[0].height if case.course else 0,
        calls=[to_claimed_call(call) for call in claimed_calls(claim, mail)],
        whole=claim.whole if claim.count else 0,
        result=case.result or 0,
    )


def to_claimed_call(call: DisputedCall) -> ClaimedCall:
    """Convert a call of a claim for the account."""
    first, second = (
        (None, 0, 0) if side is None else (side.record_place, side.seconds, side.amount) for side in call.sides
    )
    return ClaimedCall(call.charged_by, (first[0], second[0]), (first[1], second[1]), (first[2], second[2]))


def claimed_calls(claim: Claim | None, mail: Correspondence) -> list[DisputedCall]:
    """Return the calls of a claim, from its own message and from further messages that were received."""
    if claim is None:
        return []
    lists = [mail.others[tx_id].contents.calls for tx_id in claim.more if tx_id in mail.others]
    return [*claim.calls, *(call for each in lists if each is not None for call in each.calls)]


def disputed_records(cases: Sequence[DisputeCase], mail: Correspondence) -> tuple[set[str], int]:
    """Return the records of all calls in these disputes, and the number of further calls whose records are unknown."""
    named = set[str]()
    more = 0
    for case in cases:
        calls = claimed_calls(case.claim, mail)
        named.update(side.record_place for call in calls for side in call.sides if side is not None)
        more += 0 if case.claim is None else case.claim.count - len(calls)
    return named, more


def _make_case(
    partner: str, pair: tuple[str, str], state: DisputeState, mail: Correspondence, steps: Sequence[dict[str, Any]]
) -> DisputeCase:
    """Return a dispute with its messages. steps: of this dispute."""
    opening = next((bytes.fromhex(step["document"]) for step in steps if step["step"] == "open"), state.document)
    claim = _read_claim(mail, opening, pair[state.opened_by], None, None)
    if claim is not None and (
        (claim.statement, claim.reason) != (state.statement, state.reason)
        or not is_claim_consistent(claim, claimed_calls(claim, mail), state.opened_by)
    ):
        claim = None
    course = [_make_event(step, mail, claim, state.dispute_id) for step in steps]
    claims = [event.claim for event in course if event.step in {"open", "counter"}]
    sent = mail.statements.get(state.statement)
    awards = [one.award for one in course if one.step == "decide"]
    currency = "" if sent is None else sent.statement.period.currency
    if claim is not None and claim.calls and (details := mail.details.get(state.statement)) is not None:
        currency = details.currencies[claim.calls[0].charged_by]
    return DisputeCase(
        partner=partner,
        pair=pair,
        state=state,
        statement=None if sent is None else sent.statement,
        claim=claim,
        standing=claims[-1] if claims else claim,
        award=awards[-1] if awards else None,
        course=course,
        currency=currency,
    )


def _read_claim(
    mail: Correspondence, tx_id: bytes, sender: str, dispute_id: bytes | None, first: Claim | None
) -> Claim | None:
    """Return the claim in a message; None if it is missing or invalid.

    first: for a counter-offer, the claim that opened the dispute; otherwise None.
    """
    written = mail.others.get(tx_id)
    claim = written.contents.claim if written is not None and written.sender == sender else None
    if claim is None or claim.dispute_id != dispute_id or claim.amount > claim.whole:
        return None
    alike = first is None or (claim.statement, claim.whole, claim.count) == (first.statement, first.whole, first.count)
    return claim if alike else None


def _make_event(step: dict[str, Any], mail: Correspondence, first: Claim | None, dispute_id: bytes) -> DisputeEvent:
    """Return a step of a dispute with its claim, award or comment. first: the claim that opened the dispute."""
    sender = step["sender"]
    name = step["step"]
    document = None if step["document"] is None else bytes.fromhex(step["document"])
    claim = award = None
    words = ""
    if name == "open":
        claim = first
    elif name == "counter" and document is not None:
        claim = _read_claim(mail, document, sender, dispute_id, first)
    elif name == "decide":
        award = next(
            (
                signed.award
                for message in mail.others.values()
                if (signed := message.contents.award) is not None and award_document_digest(signed.award) == document
            ),
            None,
        )
    else:
        words = _read_comment(mail, dispute_id, step)
    words = comment_text(claim.words if claim else award.words if award else words)
    actors = [
        signed.actor
        for _, message, signed in mail.account_messages(SignedStep)
        if (message.sender, signed.step, signed.subject) == (sender, name, document if name == "open" else dispute_id)
        and message.height <= step["height"]
    ]
    return DisputeEvent(
        time_ms=step["time_ms"],
        member_id=sender,
        step=name,
        claim=claim,
        award=award,
        words=words,
        height=step["height"],
        actor=actors[-1] if actors else "",
    )


def _read_comment(mail: Correspondence, dispute_id: bytes, step: dict[str, Any]) -> str:
    """Return the comment that a member sent with its step in a dispute, empty if there is none.

    If the member sent several comments, this is the last one that is not later than the step.
    """
    said = [
        message.contents.said.words
        for message in mail.others.values()
        if message.contents.said is not None
        and (message.contents.said.dispute_id, message.contents.said.step.name.lower()) == (dispute_id, step["step"])
        and message.sender == step["sender"]
        and message.height <= step["height"]
    ]
    return said[-1] if said else ""
