"""The programs in docs/develop/client.md work unchanged against a real node."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest
from harness.local_processes import stop_all

from ledgerd.setup.cluster import make_cluster
from tests.integration.cluster_kit import WarmNode, wall_ms
from tests.kits.project_files import ROOT

pytestmark = [pytest.mark.xdist_group("cluster"), pytest.mark.usefixtures("token_for_reading")]

PAGE = (ROOT / "docs" / "develop" / "client.md").read_text()
PROGRAMS = re.findall(r"^```python\n(.*?)^```", PAGE, flags=re.MULTILINE | re.DOTALL)
CALL = r"\d{4}-\d\d-\d\d \d\d:\d\d:\d\d\.\d{6}\+00:00"
PRINTED = {
    1: r"stored None\n",
    2: r"stored [0-9a-f]{64} 0 None\nfinal\n",
    0: rf"({CALL} alpha 200 60\.0 (None|4\.3)\n)+",
    3: rf"({CALL} originating 60\.0 \S+ [0-9a-f]{{64}}/0\n)+",
    4: r"(final|stored|accepted|included) \+12025550123 [0-9a-f]{64}/0\n",
    5: r"record 0 of transaction [0-9a-f]{64} by alpha is in block .*; it counts\nalpha 60000 True\n",
    6: r"1 \d+\n",
    7: rf"({CALL} alpha\n)+\{{'version': .*\n",
}
"""By the place of the program in the page; those that hand records in come first."""


def test_documented_programs_print_the_expected_output(tmp_path: Path) -> None:
    cluster = make_cluster(tmp_path / "net", ["alpha"], genesis_time_ms=wall_ms())
    (tmp_path / "genesis.json").write_bytes(cluster.genesis_file.read_bytes())
    node = WarmNode(cluster.nodes[0])
    environment = {**os.environ, "LEDGERCTL_URL": node.place.url, "LEDGERCTL_TOKEN": node.place.token}
    printed = {}
    try:
        node.start()
        node.wait_ready()
        for number in PRINTED:
            command = [sys.executable, "-W", "error", "-c", PROGRAMS[number]]
            done = subprocess.run(
                command, cwd=tmp_path, env=environment, capture_output=True, text=True, timeout=60, check=False
            )
            assert (done.returncode, done.stderr) == (0, "")
            printed[number] = done.stdout
    finally:
        stop_all([node])
    assert {number: text for number, text in printed.items() if not re.fullmatch(PRINTED[number], text)} == {}
    assert sorted(printed) == list(range(len(PROGRAMS)))
