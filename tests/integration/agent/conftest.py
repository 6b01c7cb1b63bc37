"""Fixtures of the tests with real agents."""

import pytest

from tests.integration.agent.agent_kit import AgentProcess


@pytest.fixture(autouse=True)
def _end_agents():
    """End the agents that a failed test has left running. Their open pipes would fail a later test with a warning."""
    yield
    while AgentProcess.started:
        with AgentProcess.started.pop().process as process:
            process.kill()
