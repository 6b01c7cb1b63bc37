"""Checks with a node that the agent's signing key may submit records, and logs an error if not.

Otherwise a wrong key would only be noticed hours later, when deliveries fail.

Source: docs/connect/agent.md, "Troubleshooting".
"""

import asyncio
from collections.abc import Callable
from typing import Final

import msgspec
import structlog

from ledgerd.agent.delivery.delivery import AskNode
from ledgerd.agent.delivery.node_answers import NodeAnswer
from ledgerd.agent.delivery.node_selection import NodeSelector
from ledgerd.agent.delivery.outbox import Signer

POLL_INTERVAL_S: Final = 60.0
STARTUP_POLL_S: Final = 1.0
"""The interval at which nodes are asked about the key until one has answered; then it is POLL_INTERVAL_S."""
HINT: Final = (
    "Add a key with the submit role (ledgerctl key add), or configure the agent with the correct key. "
    "Records are queued until then"
)


class SubmitKeyCheck:
    """Checks at intervals whether the signer's key may submit records."""

    def __init__(self, signer: Signer, targets: NodeSelector, *, ask: AskNode, steady_ms: Callable[[], int]) -> None:
        self._signer = signer
        self._targets = targets
        self._ask = ask
        self._steady_ms = steady_ms
        self._said = ""
        self._log = structlog.get_logger().bind(part="submit key")

    async def run(self, is_admitted: Callable[[], bool] = lambda: True) -> None:
        """Check the key at intervals until cancelled, but not before the member is admitted."""
        while True:
            is_known = is_admitted() and await self.ask_node_about_key()
            await asyncio.sleep(POLL_INTERVAL_S if is_known else STARTUP_POLL_S)

    async def ask_node_about_key(self) -> bool:
        """Ask a node about the key, and log a problem once; return whether the node answered."""
        url, wait_ms = self._targets.choose(self._steady_ms())
        if wait_ms:
            return False
        answer = await self._ask("GET", f"{url}/v1/keys?member_id={self._signer.member_id}", None)
        fault = key_fault_if_known(answer, self._signer.key_id)
        if fault is None:
            return False
        if fault and fault != self._said:
            self._log.error(fault, node=url, key_id=self._signer.key_id.hex(), hint=HINT)
        elif self._said and not fault:
            self._log.info("submit key may sign records")
        self._said = fault
        return True


def key_fault_if_known(answer: NodeAnswer, key_id: bytes) -> str | None:
    """Return why a key may not submit records, by a node's answer; empty if it may, None if the answer does not say."""
    if answer.status != 200:
        return None
    try:
        keys = {key["key_id"]: key for key in msgspec.json.decode(answer.body)["keys"]}
        key = keys.get(key_id.hex())
        if key is None:
            return "the submit key is not registered for this member on the chain"
        if "submit" not in key["roles"]:
            return f"the submit key is not allowed to sign records: it has the role {' and '.join(key['roles'])}"
        return (
            ""
            if key["standing"] == "active"
            else f"the submit key is not allowed to sign records: it is {key['standing']}"
        )
    except msgspec.MsgspecError, UnicodeDecodeError, RecursionError, LookupError, TypeError, AttributeError:
        return None
