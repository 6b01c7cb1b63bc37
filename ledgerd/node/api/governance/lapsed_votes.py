"""Notices when an open vote lapses, logs it, and keeps the latest ones with their causes.

Votes on rules are not on the chain until they pass, so a node knows only of those that lapsed while it had them.

Source: docs/operate/members.md, "See members and votes".
"""

from collections.abc import AsyncIterator, Callable, Hashable
from contextlib import suppress
from typing import Final

import msgspec
from aiohttp import web

from ledger.errors import LedgerError
from ledger.state.decision import Decision
from ledger.state.state import State
from ledger.storage.store import KeySpace
from ledger.util.time_units import DAY_MS
from ledgerd.base.runtime.logs import get_log, run_in_background
from ledgerd.base.runtime.tasks import cancel_tasks
from ledgerd.base.runtime.ticks import poll_until
from ledgerd.base.schemas.governance import LapsedVote, OpenVote
from ledgerd.governance.decision_changes import ChainRules
from ledgerd.node.api.backend import Backend
from ledgerd.node.api.context import CONTEXT
from ledgerd.node.api.views import head_time_ms

ROW: Final = KeySpace.META.value + b"lapsed-votes"
POLL_S: Final = 1.0
LISTED_MAX: Final = 20
LISTED_MS: Final = 30 * DAY_MS


class LapsedVotes:
    """Compares a node's open votes with those that it had before."""

    def __init__(self, node: Backend, list_votes: Callable[[Backend], list[OpenVote]]) -> None:
        self._node = node
        self._list_votes = list_votes
        self._lapsed: list[LapsedVote] = []
        with suppress(LedgerError, msgspec.DecodeError):
            self._lapsed = msgspec.json.decode(node.store.get(ROW) or b"[]", type=list[LapsedVote])
        self._open: list[OpenVote] = []
        self._decisions: dict[str, Decision] = {}
        self._state: State | None = None
        self._seen: Hashable = None
        self._is_saved = True

    def recent(self) -> list[LapsedVote]:
        """Return the votes that have lapsed in the last 30 days, the latest first."""
        self._update()
        since_ms = head_time_ms(self._node) - LISTED_MS
        return [vote for vote in self._lapsed if vote.lapsed_ms >= since_ms]

    async def run(self) -> None:
        """Watch the votes until cancelled."""
        while True:
            await poll_until(self._update, POLL_S)
            self._is_saved = True
            # The log has them even if the disk is full.
            with suppress(LedgerError):
                await self._node.write_rows([(ROW, msgspec.json.encode(self._lapsed))])

    def _update(self) -> bool:
        """Note the votes that have lapsed since the last call; return whether the list has to be saved."""
        node = self._node
        state = node.engine.head.chain.state
        if not (self._open or state.proposals or node.decisions.known):
            return not self._is_saved
        time_ms = head_time_ms(node)
        seen = (
            state.protocol,
            state.epoch.epoch,
            tuple((key, len(entry.approvals)) for key, entry in state.proposals.items()),
            tuple((key, tuple(known.consents)) for key, known in node.decisions.known.items()),
        )
        if seen == self._seen and all(vote.kind == "decision" or time_ms < vote.lapses_ms for vote in self._open):
            return not self._is_saved
        votes = self._list_votes(node)
        open_ids = {vote.vote_id for vote in votes}
        # A block that ended a vote may have been replaced.
        self._lapsed = [vote for vote in self._lapsed if vote.vote_id not in open_ids]
        for vote in self._open:
            if vote.vote_id not in open_ids and (cause := self._cause(vote, state)):
                get_log("decisions").warning("vote lapsed", vote_id=vote.vote_id, changes=vote.changes, cause=cause)
                lapsed = LapsedVote(vote.vote_id, vote.kind, vote.changes, lapsed_ms=time_ms, cause=cause)
                self._lapsed = [lapsed, *self._lapsed][:LISTED_MAX]
                self._is_saved = False
        self._open = votes
        self._decisions = {key.hex(): known.decision for key, known in node.decisions.known.items()}
        self._state = state
        self._seen = seen
        return not self._is_saved

    def _cause(self, vote: OpenVote, state: State) -> str:
        """Return why a vote that is no longer open has lapsed; empty if it was adopted or withdrawn."""
        expired = f"it expired while waiting for {vote.waiting_for}"
        if vote.kind == "proposal":
            # An adopted proposal leaves the state at once, and an expired one only with the next proposal.
            return expired if bytes.fromhex(vote.vote_id) in state.proposals else ""
        decision = self._decisions[vote.vote_id]
        if state.protocol.decisions < decision.number:
            return expired if state.epoch.epoch > decision.last_epoch else ""
        assert self._state is not None
        rules = _rules_of(state)
        if rules.changed(_rules_of(self._state).changes_of(decision)) == rules:
            return ""
        return f"another decision took effect in block {state.protocol.height:,}"


def _rules_of(state: State) -> ChainRules:
    return ChainRules(state.protocol.version, state.parameters, state.rules, list(state.written))


LAPSED_VOTES: web.AppKey[LapsedVotes] = web.AppKey("lapsed votes", LapsedVotes)


def set_up(app: web.Application, list_votes: Callable[[Backend], list[OpenVote]]) -> None:
    """Add the list of lapsed votes to ``app``, with the task that updates it."""
    app[LAPSED_VOTES] = LapsedVotes(app[CONTEXT].node, list_votes)
    app.cleanup_ctx.append(_watch)


async def _watch(app: web.Application) -> AsyncIterator[None]:
    task = run_in_background(app[LAPSED_VOTES].run())
    yield
    await cancel_tasks(task)
