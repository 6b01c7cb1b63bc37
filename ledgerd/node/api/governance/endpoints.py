"""Endpoints for governance: members, keys, candidates, proposals, producers, decisions, and proofs of the state.

Source: docs/develop/api.md, "Governance".
"""

import asyncio
from typing import Final

from aiohttp import web
from msgspec.structs import asdict

from consensus.votes import faults_tolerated, quorum_of
from ledger.codec import decode, encode
from ledger.genesis import Role
from ledger.readable_json import to_readable
from ledger.state.allowance import allowance_uses
from ledger.state.decision import decision_id_of, has_two_thirds
from ledger.state.state import State, StateKey, entry_type, state_path
from ledger.state.transition import block_time_ms
from ledger.state_entries import KeyEntry, KeyStatus, Producer
from ledgerd.audit.proofs.final_block import ProofReader
from ledgerd.base.http.errors import NotFound
from ledgerd.base.http.request_bodies import count_body_memory, read_body
from ledgerd.base.runtime.clock import now_ms
from ledgerd.base.schemas import governance as schemas
from ledgerd.node.api.backend import Backend
from ledgerd.node.api.context import CONTEXT
from ledgerd.node.api.governance.lapsed_votes import LAPSED_VOTES
from ledgerd.node.api.views import block_position_view, head_time_ms
from ledgerd.node.core.decisions import OpenDecision
from ledgerd.remote.state_proofs import parse_state_key
from p2p.messages import Decisions


async def get_members(request: web.Request) -> schemas.Members:
    """Return all members."""
    node = request.app[CONTEXT].node
    state = node.engine.head.chain.state
    total = sum(member.weight for member in state.members.values())
    sums = _delegation_sums(state)
    members = [member_view(state, name, *sums) for name in sorted(state.members)]
    return schemas.Members(at=block_position_view(node, node.engine.head), weight=total, members=members)


async def get_member(request: web.Request) -> schemas.Member:
    """Return a member with its keys, candidacy and delegations."""
    node = request.app[CONTEXT].node
    state = node.engine.head.chain.state
    name = request.match_info["member_id"]
    if name not in state.members:
        raise NotFound("no such member", where="member_id", actual=name)
    view = member_view(state, name, *_delegation_sums(state))
    return schemas.Member(
        **asdict(view),
        at=block_position_view(node, node.engine.head),
        keys=[key_view(state, key_id) for key_id, key in sorted(state.keys.items()) if key.member_id == name],
        delegates={to: weight for (by, to), weight in sorted(state.delegations.items()) if by == name},
        delegated_by={by: weight for (by, to), weight in sorted(state.delegations.items()) if to == name},
    )


async def get_keys(request: web.Request) -> schemas.Keys:
    """Return the keys of the chain, including revoked ones; ``?member_id=`` selects one member."""
    node = request.app[CONTEXT].node
    state = node.engine.head.chain.state
    member_id = request.query.get("member_id")
    key_ids = [key_id for key_id, key in state.keys.items() if member_id is None or key.member_id == member_id]
    views = sorted((key_view(state, key_id) for key_id in key_ids), key=lambda v: (v.member_id, v.key_id))
    return schemas.Keys(at=block_position_view(node, node.engine.head), keys=views)


async def get_candidates(request: web.Request) -> schemas.Candidates:
    """Return the candidates with the weight that members delegate to them, the highest first."""
    node = request.app[CONTEXT].node
    state = node.engine.head.chain.state
    delegated_by: dict[str, dict[str, int]] = {}
    for (by, to), weight in sorted(state.delegations.items()):
        delegated_by.setdefault(to, {})[by] = weight
    candidates = [
        schemas.RankedCandidate(
            member_id=name,
            **to_readable(candidate),
            weight=sum(delegated_by.get(name, {}).values()),
            is_struck=name in state.struck,
            delegated_by=delegated_by.get(name, {}),
        )
        for name, candidate in state.candidates.items()
    ]
    candidates.sort(key=lambda view: (-view.weight, view.member_id))
    return schemas.Candidates(at=block_position_view(node, node.engine.head), candidates=candidates)


async def get_proposals(request: web.Request) -> schemas.Proposals:
    """Return the open proposals on members, weights, seats and allowances, and the open decisions on rules."""
    view = proposals_view(request.app[CONTEXT].node)
    view.lapsed = request.app[LAPSED_VOTES].recent()
    return view


def proposals_view(node: Backend) -> schemas.Proposals:
    """Return the open proposals, of which the first expires first, and the open decisions."""
    state = node.engine.head.chain.state
    total = sum(member.weight for member in state.members.values())
    time_ms = head_time_ms(node)
    proposals = [
        schemas.OpenProposal(
            proposal_id=proposal_id.hex(),
            proposer=entry.proposer,
            proposal=to_readable(entry.proposal),
            approvals=entry.approvals,
            weight=sum(state.members[name].weight for name in entry.approvals if name in state.members),
            weight_needed=-(-2 * total // 3),
        )
        for proposal_id, entry in state.proposals.items()
        if entry.proposal.expires_ms > time_ms
    ]
    proposals.sort(key=lambda view: (view.proposal["expires_ms"], view.proposal_id))
    decisions = [decision_view(node, decision) for decision in node.decisions.open_decisions()]
    return schemas.Proposals(at=block_position_view(node, node.engine.head), proposals=proposals, decisions=decisions)


async def get_producers(request: web.Request) -> schemas.Producers:
    """Return the producers, the voting set, and the next voting set if it is about to change."""
    return producers_view(request.app[CONTEXT].node)


async def get_state_entry(request: web.Request) -> schemas.StateProof:
    """Return an entry of the chain's state at the final block with its proof, or the proof that there is no such entry.

    The proof can be checked with only the genesis file.
    """
    key = parse_state_key(request.query.get("key", ""))
    return await asyncio.to_thread(state_proof, request.app[CONTEXT].reader, key)


def state_proof(reader: ProofReader, key: StateKey) -> schemas.StateProof:
    """Return an entry of the state at the final block, with its proof. Raises NotFound if no block is final yet."""
    view = reader.final_block()
    if view is None:
        raise NotFound(
            "no block is final yet",
            where="height",
            actual=0,
            hint="Retry once a block is final. Until then, the genesis file defines the state",
        )
    path = state_path(*key)
    value = view.tree.get(path)
    proof = view.tree.prove(path)
    final = view.voting_proof()
    # The changes up to the voting set that made the final block final. A pending change is not needed for the proof.
    changes = reader.set_changes()[: final.voting.set_id]
    return schemas.StateProof(
        key=[part.hex() if isinstance(part, bytes) else part for part in key],
        value=(None if value is None else to_readable(decode(value, entry_type(key)))),
        value_encoded=(None if value is None else value.hex()),
        siblings=[sibling.hex() for sibling in proof.siblings],
        other_path=proof.other_path.hex(),
        other_value=proof.other_value.hex(),
        final=to_readable(final),
        set_changes=[to_readable(change) for change in changes],
    )


def member_view(state: State, name: str, delegated: dict[str, int], received: dict[str, int]) -> schemas.MemberSummary:
    """Return the JSON of a member.

    delegated, received: the weight that each member delegates, and that each candidate receives.
    """
    member = state.members[name]
    candidate = state.candidates.get(name)
    struck = state.struck.get(name)
    voting = state.voting
    uses = {part: schemas.AllowanceUse(*use) for part, use in allowance_uses(state, name, now_ms()).items()}
    return schemas.MemberSummary(
        member_id=name,
        weight=member.weight,
        delegated=delegated.get(name, 0),
        candidate=to_readable(candidate),
        candidate_weight=(received.get(name, 0) if candidate else 0),
        seat=_rank(state.epoch.seats, name),
        votes=_rank(voting.producers, name) is not None,
        struck=to_readable(struck),
        cleared_height=member.cleared_height,
        allowance=(schemas.Allowance(**uses) if uses else None),
    )


def key_view(state: State, key_id: bytes) -> schemas.Key:
    """Return the JSON of a key, with the names of its roles."""
    key: KeyEntry = state.keys[key_id]
    return schemas.Key(
        key_id=key_id.hex(),
        member_id=key.member_id,
        public_key=key.public_key.hex(),
        roles=role_names(key.roles),
        standing=KeyStatus(key.standing).name.lower(),
    )


def role_names(roles: int) -> list[str]:
    """Return the names of roles: ``node``, ``submit``, ``govern``."""
    return [str(role.name).lower() for role in Role if roles & role]


def _delegation_sums(state: State) -> tuple[dict[str, int], dict[str, int]]:
    """Return the total weight that each member delegates, and that each candidate receives."""
    delegated: dict[str, int] = {}
    received: dict[str, int] = {}
    for (by, to), weight in state.delegations.items():
        delegated[by] = delegated.get(by, 0) + weight
        received[to] = received.get(to, 0) + weight
    return delegated, received


def producers_view(node: Backend) -> schemas.Producers:
    """Return the producers with their slots, the voting set, its next change if one is pending, and ejected members."""
    head = node.engine.head
    state = head.chain.state
    schedule = head.schedule
    voting = state.voting
    parameters = state.parameters
    next_slot = (schedule.epoch + 1) * schedule.epoch_slots
    pending = voting.pending
    return schemas.Producers(
        at=block_position_view(node, head),
        quorum=quorum_of(len(voting.producers)),
        faults_tolerated=faults_tolerated(len(voting.producers)),
        producer_count=parameters.producer_count,
        epoch=schedule.epoch,
        next_epoch_slot=next_slot,
        next_epoch_ms=block_time_ms(node.genesis, next_slot),
        producers=[
            schemas.Seat(
                **asdict(_producer_view(state, rank, producer)),
                sealed=turn.sealed,
                missed=turn.missed,
                votes=producer in voting.producers,
            )
            for rank, (producer, turn) in enumerate(zip(state.epoch.seats, state.turns.turns, strict=True))
        ],
        voting=schemas.CurrentVotingSet(
            set_id=voting.set_id,
            producers=[
                schemas.SeenVoter(
                    **asdict(_producer_view(state, rank, p)), last_vote_height=node.last_vote_height(p.key_id)
                )
                for rank, p in enumerate(voting.producers)
            ],
        ),
        pending=(
            None
            if pending is None
            else schemas.NextVotingSet(
                set_id=voting.set_id + 1,
                height=pending.height,
                quorum=quorum_of(len(pending.producers)),
                producers=[_producer_view(state, rank, p) for rank, p in enumerate(pending.producers)],
            )
        ),
        struck=[schemas.Struck(member_id=name, **to_readable(entry)) for name, entry in sorted(state.struck.items())],
    )


def _producer_view(state: State, rank: int, producer: Producer) -> schemas.Producer:
    candidate = state.candidates.get(producer.member_id)
    return schemas.Producer(
        rank=rank,
        member_id=producer.member_id,
        key_id=producer.key_id.hex(),
        public_key=producer.public_key.hex(),
        endpoint=(candidate.endpoint if candidate else ""),
        grid_zone=(candidate.grid_zone if candidate else ""),
    )


def _rank(producers: list[Producer], name: str) -> int | None:
    return next((rank for rank, producer in enumerate(producers) if producer.member_id == name), None)


BODY_BYTES_MAX: Final = 4 * 1024 * 1024


async def get_decisions(request: web.Request) -> schemas.Decisions:
    """Return the protocol version, parameters and rules in force, and the open decisions to change them."""
    return decisions_view(request.app[CONTEXT].node)


def decisions_view(node: Backend) -> schemas.Decisions:
    """Return what is in force, and the open decisions."""
    state = node.engine.head.chain.state
    book = node.decisions
    return schemas.Decisions(
        at=block_position_view(node, node.engine.head),
        protocol=to_readable(state.protocol),
        epoch=state.epoch.epoch,
        parameters=to_readable(state.parameters),
        rules=to_readable(state.rules),
        written=[to_readable(rule) for rule in state.written],
        weight=sum(member.weight for member in state.members.values()),
        decisions=[decision_view(node, decision) for decision in book.open_decisions()],
    )


def decision_view(node: Backend, open_decision: OpenDecision) -> schemas.OpenDecision:
    """Return a decision, who approves it, which producers' programs can apply it, and what it waits for."""
    engine = node.engine
    state = engine.head.chain.state
    decision = open_decision.decision
    members = open_decision.consenting_members(state)
    able = engine.rule_changes.supporters(decision)
    names = {key.member_id for key_id in able if (key := state.keys.get(key_id)) is not None}
    voters = {producer.member_id for voting_set in engine.head.next_voting for producer in voting_set.producers}
    waits_for = "its epoch"
    if not has_two_thirds(state, members):
        waits_for = "consents"
    elif not engine.rule_changes.has_quorum_for(decision):
        waits_for = "programs"
    elif state.epoch.epoch >= decision.first_epoch:
        waits_for = "a block"
    return schemas.OpenDecision(
        decision_id=decision_id_of(engine.chain_id, decision).hex(),
        encoded=encode(decision).hex(),
        decision=to_readable(decision),
        wanted_by=sorted(members),
        weight=sum(state.members[name].weight for name in members),
        able=sorted(names & voters),
        not_able=sorted(voters - names),
        waits_for=waits_for,
        withdrawn_by=sorted({key.member_id for key in map(state.keys.get, open_decision.withdrawals) if key} - members),
    )


async def post_decisions(request: web.Request) -> schemas.DecisionsTaken:
    """Receive members' signed approvals of decisions, or withdrawals of them, in the encoding that nodes use."""
    context = request.app[CONTEXT]
    context.tokens.require(request, "transactions")
    body = await read_body(request, content_type="application/msgpack", bytes_max=BODY_BYTES_MAX)
    with count_body_memory(request, body):
        is_new = await context.node.add_decisions(decode(body, Decisions).wanted)
    return schemas.DecisionsTaken(status=("stored" if is_new else "known"))
