"""Gives the API's requests the node's agent, which starts after the API because it delivers its records through it."""

import asyncio
from typing import TYPE_CHECKING, Final

from ledgerd.base.http.errors import NotConfigured
from ledgerd.base.runtime.tasks import wait_for_event

if TYPE_CHECKING:
    from ledgerd.agent.chain_agent import ChainAgent
    from ledgerd.agent.http_api import AgentHttpApi

START_WAIT_S: Final = 10.0
"""How long a request waits for an agent that is starting."""


class AgentLink:
    """The agent of a node.

    Attributes:
        agent: None until it runs.
        http_api: spools the CDRs of every platform, and reports the agent's health. In a carrier's service it stays
            None, because the router takes those CDRs.
    """

    def __init__(self, *, is_expected: bool) -> None:
        """is_expected: whether an agent is going to start."""
        self._is_expected = is_expected
        self.agent: ChainAgent | None = None
        self.http_api: AgentHttpApi | None = None
        self._started = asyncio.Event()

    def connect(self, agent: ChainAgent, http_api: AgentHttpApi | None = None) -> None:
        """Pass requests to an agent that has started."""
        self.agent = agent
        self.http_api = http_api
        self._started.set()

    async def wait_for_start(self) -> None:
        """Wait some time for an agent that is about to start."""
        if self.agent is None and self._is_expected:
            await wait_for_event(self._started, START_WAIT_S)

    async def wait_for_agent(self) -> ChainAgent:
        """Return the agent. Raises NotConfigured if none starts in time."""
        await self.wait_for_start()
        if self.agent is None:
            raise NotConfigured("this node is not recording calls", hint="Keep the records and retry later")
        return self.agent
