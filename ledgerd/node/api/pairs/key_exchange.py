"""Keeps a node's pair settings: publishes its pair key, stores those of others, and gives the agent its trunks.

Invariants:

- A period of ours is open exactly while the agent marks the calls with that member. It is stored before it is
  published, so a partner never compares calls that a crash has left unmarked.
- The time of a notice tells other members nothing. Once a member has had a trunk, which its links show anyway, it
  publishes at a fixed interval whatever changes. Only while it sets up its first trunks does it publish at once.

Source: docs/spec/protocol.md, "Pair links".
"""

import asyncio
from collections.abc import Callable, Mapping, Sequence
from functools import lru_cache
from hashlib import sha256
from typing import Final

from aiohttp import web
from msgspec.structs import replace

from ledger.errors import LedgerError
from ledger.pair_links import DirectionKeys, direction_keys, pair_key_of
from ledger.util.time_units import MINUTE_MS
from ledgerd.agent.building.record_builder import rules_of_state
from ledgerd.base.runtime.clock import now_ms, steady_ms
from ledgerd.base.runtime.logs import get_log
from ledgerd.base.runtime.tasks import wait_for_event
from ledgerd.call_verification.service.call_messenger import NAME_BYTES
from ledgerd.call_verification.service.call_service import CallService
from ledgerd.node.api.agent_link import AgentLink
from ledgerd.node.api.backend import Backend
from ledgerd.pairs.notices import Slot, make_notices, read_notice, read_periods
from ledgerd.records.partners.pair_linker import PairTrunk
from ledgerd.records.partners.partner_references import LINKS_SINCE_VERSION
from ledgerd.records.vault.pair_settings import (
    OPEN_END_MS,
    PairSettings,
    Period,
    read_pair_settings,
    write_pair_settings,
)
from ledgerd.records.vault.vault import Vault
from p2p.limits import NOTICE_LIFE_MS_MAX

JOB: Final = "exchanging pair keys"
KEY_INTERVAL_MS: Final = 20 * MINUTE_MS
PERIODS_INTERVAL_MS: Final = MINUTE_MS
SETUP_MS: Final = 10 * MINUTE_MS
PENDING_POLL_S: Final = 1.0
KEYS_MAX: Final = 3
PERIODS_MAX: Final = 100
"""What is kept of each member, so that none can fill the vault or slow down pairing."""
UNREAD_MAX: Final = 10_000


class KeyExchange:
    """The only writer of a node's pair settings.

    Attributes:
        settings: as they are stored, and as the agent has them.
    """

    def __init__(self, node: Backend, vault: Vault, member_secret: bytes, agent_link: AgentLink) -> None:
        """Read the settings. Raises StoreError."""
        self.settings = read_pair_settings(vault, node.chain_id)
        self._node = node
        self._vault = vault
        self._agent_link = agent_link
        self._key = pair_key_of(member_secret, node.chain_id)
        self._unread: list[tuple[str, bytes]] = []
        self._has_news = asyncio.Event()
        self._lock = asyncio.Lock()
        self._publish_due_ms = 0
        self._direction_keys = lru_cache(maxsize=4_096)(self._derive_keys)

    def keys_with(self, partner: str) -> list[DirectionKeys]:
        """Return the keys for the calls with another member, the latest last."""
        return [self._direction_keys(partner, key) for key in self.settings.public_keys.get(partner, ())]

    def _derive_keys(self, partner: str, public_key: bytes) -> DirectionKeys:
        return direction_keys(self._key, public_key, self._node.chain_id, (self._node.member_id or "", partner))

    def receive(self, member_id: str, raw: bytes) -> None:
        """Take a notice that a member has published. One that is dropped here is published again."""
        if member_id != self._node.member_id and len(self._unread) < UNREAD_MAX:
            self._unread.append((member_id, raw))
            self._has_news.set()

    async def change_trunks(self, change: Callable[[Mapping[str, PairTrunk]], dict[str, PairTrunk]]) -> None:
        """Replace the trunks by a function of the present ones, from the next CDR on. Raises LedgerError."""
        await self._agent_link.wait_for_agent()
        async with self._lock:
            await self._update(replace(self.settings, trunks=change(self.settings.trunks)))
            await self._publish_if_due()
        self._has_news.set()

    async def run(self) -> None:
        """Keep the settings and the notices up to date until cancelled."""
        while True:
            self._has_news.clear()
            is_pending = True
            if self._node.member_id is not None and self._agent_link.agent is not None:
                with self._node.failed_jobs.attempt(JOB, LedgerError, get_log("pairs").error, "exchanging keys failed"):
                    async with self._lock:
                        count = len(self._unread)
                        await self._update(self._with_notices(self.settings, self._unread[:count]))
                        del self._unread[:count]
                        await self._publish_if_due()
                    is_pending = bool(self.settings.trunks) and not self._has_links
            due_s = (self._publish_due_ms - steady_ms()) / 1000
            await wait_for_event(self._has_news, PENDING_POLL_S if is_pending else max(due_s, PENDING_POLL_S))

    @property
    def _has_links(self) -> bool:
        return self._node.engine.head.chain.state.protocol.version >= LINKS_SINCE_VERSION

    def _with_notices(self, settings: PairSettings, notices: Sequence[tuple[str, bytes]]) -> PairSettings:
        public_keys = dict(settings.public_keys)
        their_periods = dict(settings.their_periods)
        for member_id, raw in notices:
            if member_id == self._node.member_id or (notice := read_notice(raw)) is None:
                continue
            if notice.public_key not in (known := public_keys.get(member_id, [])):
                public_keys[member_id] = [*known, notice.public_key][-KEYS_MAX:]
            if notice.slots and (
                told := read_periods(notice, self._direction_keys(member_id, notice.public_key).incoming)
            ):
                their_periods[member_id] = _merge_periods(their_periods.get(member_id, []), told)
        return replace(settings, public_keys=public_keys, their_periods=their_periods)

    async def _update(self, wanted: PairSettings) -> None:
        """Give the agent new settings, and store them with the periods that follow from them."""
        before = self.settings
        marked = {trunk.partner for trunk in wanted.trunks.values() if self._has_links} & wanted.public_keys.keys()
        wanted = replace(wanted, our_periods=_with_open_periods(wanted.our_periods, marked, now_ms()))
        if wanted == before:
            return
        await asyncio.to_thread(write_pair_settings, self._vault, self._node.chain_id, wanted)
        self.settings = wanted
        agent = await self._agent_link.wait_for_agent()
        if (wanted.trunks or before.trunks) and replace(wanted, their_periods=before.their_periods) != before:
            # The agent may not have heard of the upgrade that allows links.
            await agent.follow_rules(rules_of_state(self._node.engine.head.chain.state))
            await agent.use_pair_settings(wanted)
        if wanted.our_periods != before.our_periods:
            first_ms = min(periods[0].since_ms for periods in wanted.our_periods.values())
            if now_ms() < first_ms + SETUP_MS:
                self._publish_due_ms = 0

    async def _publish_if_due(self) -> None:
        if steady_ms() < self._publish_due_ms:
            return
        settings = self.settings
        slots = [
            Slot(self.keys_with(partner)[-1].outgoing, periods) for partner, periods in settings.our_periods.items()
        ]
        calls = self._node.calls
        # A minute less than the limit, because the call service reads the clock a moment later.
        until_ms = now_ms() + NOTICE_LIFE_MS_MAX - MINUTE_MS
        for page, raw in enumerate(make_notices(self._key.public_key, slots)):
            name = sha256(b"pair" + calls.node_key.key_id + bytes([page])).digest()[:NAME_BYTES]
            if not await calls.request(CallService.publish_notice, raw, until_ms, name):
                return
        self._publish_due_ms = steady_ms() + (PERIODS_INTERVAL_MS if slots else KEY_INTERVAL_MS)


def _merge_periods(known: Sequence[Period], told: Sequence[Period]) -> list[Period]:
    """Return the periods of all of a member's nodes. One that has ended stays ended, whichever notice comes last."""
    ends = dict(known)
    for since_ms, until_ms in told:
        if ends.get(since_ms, OPEN_END_MS) == OPEN_END_MS:
            ends[since_ms] = until_ms
    return [Period(*period) for period in sorted(ends.items())][-PERIODS_MAX:]


def _with_open_periods(periods: Mapping[str, list[Period]], marked: set[str], time_ms: int) -> dict[str, list[Period]]:
    """Return our periods, with the last one open for the members whose calls are marked, and for no others."""
    changed = {}
    for partner in sorted(periods.keys() | marked):
        own = periods.get(partner, [])
        is_open = bool(own) and own[-1].until_ms == OPEN_END_MS
        if partner in marked and not is_open:
            own = [*own, Period(time_ms)][-PERIODS_MAX:]
        elif is_open and partner not in marked:
            own = [*own[:-1], Period(own[-1].since_ms, time_ms)]
        changed[partner] = own
    return changed


KEY_EXCHANGE: web.AppKey[KeyExchange] = web.AppKey("key exchange", KeyExchange)
