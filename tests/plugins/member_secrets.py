"""Seeds the secrets of the carriers that a test creates in its own process.

They are the keys of the router's short hashes, so random ones would let other CDRs collide in each run.
"""

import random
from collections.abc import Generator
from functools import partial

import pytest

from ledgerd.base.runtime.keyfile import SECRET_BYTES


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item: pytest.Item) -> Generator[None, object, object]:
    # With several workers, a test's group is appended to its name.
    seeded = random.Random(item.nodeid)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("ledgerd.carrier.installation.creation.new_secret", partial(seeded.randbytes, SECRET_BYTES))
        return (yield)
