"""Most tests use copies as readers, so these check that each also starts by itself, and that a copy ends alike."""

import signal
from contextlib import closing

import pytest
from harness.warm_readers import READERS

from ledgerd.base.runtime.process_channel import ChildProcess

STARTS = [pytest.param(name, marks=pytest.mark.cold_readers, id=f"cold {name}") for name in READERS]


@pytest.mark.slow
@pytest.mark.parametrize("module", [*STARTS, *READERS])
def test_a_reader_starts_and_waits_for_its_job(module, capfd):
    reader = ChildProcess(module)
    reader._socket.close()
    assert reader.process.wait() == 1
    assert capfd.readouterr().err.endswith("\nEOFError\n")


@pytest.mark.slow
@pytest.mark.parametrize("module", [STARTS[0], READERS[0]])
def test_a_reader_runs_until_it_is_killed(module):
    with closing(ChildProcess(module)) as reader:
        assert reader.process.poll() is None
        reader.process.kill()
        with pytest.raises(EOFError):
            reader.receive()
    assert reader.process.poll() == -signal.SIGKILL
