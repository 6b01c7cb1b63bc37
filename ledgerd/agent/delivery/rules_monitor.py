"""Keeps the agent's rules up to date: asks nodes for the rules in force and adopts new ones.

New rules apply from the next record on. If a node refuses a record that was built by earlier rules, the record is
rebuilt from its document. The latest rules are stored in a file next to the spool, for the next start.

Source: docs/connect/agent.md, "What delivery promises".
"""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any, Final

import msgspec
import structlog
from msgspec.structs import replace

from ledger.codec import decode, encode
from ledger.errors import ConfigError, EncodingError
from ledger.genesis import Genesis, Parameters, RuleSetPin, chain_id_of
from ledger.readable_json import from_readable
from ledger.state.rule_set_cache import RuleInputs
from ledger.state_entries import WrittenRule
from ledger.storage.durable_files import replace_file
from ledgerd.agent.building.record_builder import RulesInForce, genesis_rules
from ledgerd.agent.delivery.delivery import AskNode
from ledgerd.agent.delivery.node_answers import NodeAnswer
from ledgerd.agent.delivery.node_selection import NodeSelector

POLL_INTERVAL_S: Final = 60.0
STARTUP_POLL_S: Final = 1.0
"""The interval at which nodes are asked for the rules until one has answered; then it is POLL_INTERVAL_S."""

AdoptRules = Callable[[RulesInForce], Awaitable[None]]
"""Switches to other rules for all following records. Raises ConfigError if this release does not support them."""


class RulesMonitor:
    """Keeps the chain's rules, as last reported by a node.

    Attributes:
        path: the file in which they are stored.
        in_force: the latest rules that were adopted.
        is_able: set while this release supports the rules in force. Records are only built while it is set.
    """

    def __init__(
        self,
        directory: Path,
        genesis: Genesis,
        targets: NodeSelector,
        *,
        ask: AskNode,
        take: AdoptRules,
        now_ms: Callable[[], int],
        steady_ms: Callable[[], int],
    ) -> None:
        """directory: the spool's directory. take: adopts new rules."""
        self.is_able = asyncio.Event()
        self.is_able.set()
        # Each chain has a file of its own, because the spool may have been used for another one before.
        self.path = directory / f"rules-{chain_id_of(genesis).hex()[:16]}"
        self.in_force = _read_stored(self.path) or genesis_rules(genesis)
        self._targets = targets
        self._ask = ask
        self._take = take
        self._now_ms = now_ms
        self._steady_ms = steady_ms
        self._looking = asyncio.Lock()
        self._log = structlog.get_logger().bind(part="rules")

    async def run(self) -> None:
        """Check the rules at intervals until cancelled."""
        while True:
            is_known = await self.ask_node_for_rules()
            await asyncio.sleep(POLL_INTERVAL_S if is_known else STARTUP_POLL_S)

    async def ask_node_for_rules(self) -> bool:
        """Ask a node for the rules in force, and adopt newer ones; return whether the node answered."""
        async with self._looking:
            url, wait_ms = self._targets.choose(self._steady_ms())
            if wait_ms:
                return False
            answer = await self._ask("GET", f"{url}/v1/decisions", None)
            # A node that has not caught up may report earlier rules.
            found = parse_rules_answer(answer)
            if found is not None and found.decisions > self.in_force.decisions:
                await self._adopt(found)
            return answer.status == 200

    async def adopt_if_newer(self, found: RulesInForce) -> None:
        """Adopt rules that the agent's own node has in force, without waiting for the next poll."""
        if found.decisions > self.in_force.decisions:
            async with self._looking:
                # A poll or another request may have adopted them meanwhile.
                if found.decisions > self.in_force.decisions:
                    await self._adopt(found)

    async def apply_again(self) -> None:
        """Adopt the rules in force again, because the carrier's own settings have changed."""
        async with self._looking:
            await self._take(self.in_force)

    async def _adopt(self, found: RulesInForce) -> None:
        try:
            await self._take(found)
        except ConfigError as error:
            if self.is_able.is_set():
                self._log.error(
                    "building stopped: this release does not support the chain's rules",
                    error=error.sentence(),
                )
            self.is_able.clear()
            return
        self.in_force = replace(found, since_ms=self._now_ms())
        self.is_able.set()
        # If the file cannot be written, the next start asks a node.
        with contextlib.suppress(OSError):
            replace_file(self.path, encode(self.in_force))
        self._log.info("chain rules changed", decisions=found.decisions, version=found.terms.version)

    async def may_have_changed_since(self, taken_ms: int) -> bool:
        """Return whether the record of a document that arrived at ``taken_ms`` may have been built by earlier rules."""
        await self.ask_node_for_rules()
        return not self.is_able.is_set() or taken_ms < self.in_force.since_ms


def parse_rules_answer(answer: NodeAnswer) -> RulesInForce | None:
    """Return the rules in an answer to ``GET /v1/decisions``, None if it has none."""
    if answer.status != 200:
        return None
    try:
        found: dict[str, Any] = msgspec.json.decode(answer.body)
        parameters = from_readable(found["parameters"], Parameters)
        written = [from_readable(rule, WrittenRule) for rule in found["written"]]
        rules = from_readable(found["rules"], RuleSetPin)
        protocol = found["protocol"]
        terms = RuleInputs(rules, parameters.carbon_basis, protocol["version"], written)
        return decode(encode(RulesInForce(protocol["decisions"], terms, parameters, 0)), RulesInForce)
    except msgspec.MsgspecError, EncodingError, UnicodeDecodeError, RecursionError, LookupError, TypeError:
        return None


def _read_stored(path: Path) -> RulesInForce | None:
    """Read the stored rules, None if the file is missing or damaged."""
    try:
        return decode(path.read_bytes(), RulesInForce)
    except OSError, EncodingError:
        return None
