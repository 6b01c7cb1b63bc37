"""Release 1.9 refuses a node's upgraded data, in which it would reject or miscount acknowledged calls."""

import subprocess

import pytest
from harness.earlier_releases import RELEASES, python_of

from tests.integration.legs.kit import REAL_DAY
from tests.integration.node.recording_kit import KAMAILIO, RecordingNode, calls_of, cdr
from tests.integration.privacy.test_made_up_tags import CONFIG, asterisk_row
from tests.kits.unpacking import install_release
from tests.kits.waiting import WAIT_S


@pytest.mark.timeout(300)
def test_release_1_9_does_not_start_on_upgraded_data_and_leaves_it_whole(tmp_path):
    """The node stops at the vault's format, and the present release then still records each call once."""
    (tmp_path / "node.toml").write_text(CONFIG)
    release = install_release(RELEASES["1.9.0"], tmp_path / "program")
    before, after = cdr(1), asterisk_row(REAL_DAY)
    with RecordingNode(tmp_path, "--config", tmp_path / "node.toml") as node:
        assert node.start(release=release).ask(KAMAILIO, before)[0] == 201
        node.kill()
        assert node.start().ask("/v1/ingest/asterisk-json", after)[0] == 202
        node.kill()

        command = [python_of(release), release / ".venv/bin/ledgerd", *node.options]
        earlier = subprocess.run(command, cwd=release, capture_output=True, text=True, timeout=WAIT_S, check=False)
        assert earlier.returncode != 0
        assert "unsupported vault format version" in earlier.stderr

        node.start().wait_until_drained()
        assert calls_of(node.final_records()) == {before["call_id"]: 1, after["uniqueid"]: 1}
        assert node.get("/v1/status")["agent"]["dead_letters"] == 0
