"""A plain node records the identical rows of an export only once a person has said that they are calls."""

from contextlib import closing

from ledgerd.agent.dead_letters.queue import DeadLetterQueue
from ledgerd.base.runtime.clock import now_ms
from tests.integration.carrier.backoffice.imports.sources_kit import export
from tests.integration.carrier.backoffice.imports.test_calls_in_doubt import put, watch_exports
from tests.integration.legs.kit import REAL_DAY, make_calls
from tests.integration.node.recording_kit import RecordingNode
from tests.kits.waiting import wait_until


def test_an_identical_row_is_a_dead_letter_until_it_is_retried(tmp_path):
    inbox, config = watch_exports(tmp_path)
    (tmp_path / "node.toml").write_text(config)
    calls = make_calls(3, REAL_DAY)

    def count_after_reading(name):
        put(inbox / name, export([*calls, calls[0]]))
        wait_until(node.log.read_text, lambda: not (inbox / name).exists())
        node.wait_until_drained()
        return len(node.final_records()), node.get("/v1/status")["agent"]["dead_letters"]

    with RecordingNode(tmp_path, "--config", tmp_path / "node.toml") as node:
        node.start()
        assert count_after_reading("first.csv") == (3, 1)
        with closing(DeadLetterQueue(node.data / "spool")) as letters:
            letters.retry_by_reason(("the row repeats an earlier row",), now_ms())
        wait_until(node.log.read_text, lambda: len(node.final_records()) == 4)
        assert count_after_reading("again.csv") == (4, 0)
