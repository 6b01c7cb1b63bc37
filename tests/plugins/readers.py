"""Starts the processes that read files as copies, except in tests marked ``cold_readers``. See ``warm_readers``."""

import os
from collections.abc import Generator
from contextlib import ExitStack

import pytest
from harness.warm_readers import ADDRESS, original_of_readers, use_copies


def pytest_configure(config: pytest.Config) -> None:
    stack = ExitStack()
    config.add_cleanup(stack.close)
    os.environ[ADDRESS] = stack.enter_context(original_of_readers())
    use_copies()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item: pytest.Item) -> Generator[None, object, object]:
    with pytest.MonkeyPatch.context() as patch:
        if item.get_closest_marker("cold_readers"):
            patch.delenv(ADDRESS)
        return (yield)
