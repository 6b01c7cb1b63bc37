"""Streaming sessions from a player and from a delivery server's log: through a real agent to final records, audited."""

import json
import re
import time
import urllib.request
from pathlib import Path

from harness.warm_start import run_program, start_speaking

from tests.browser.kit import running_node
from tests.kits.waiting import wait_until

FIXTURES = Path(__file__).parents[2] / "ledgerd" / "fixtures" / "streaming"
CONFIG = """
[energy]
device_class = "laptop"
grid_zone = "GB"

[sources.cmcd]
join_wait_s = 0

[sources.cmcd.ladder]
3200 = "1280x720 25"
1200 = "960x540 25"

[watch.servers]
source = "cmcd"
directory = "{logs}"
settle_s = 0
"""


def recent_log(begin_s: int) -> str:
    """Return the log of the fixtures as if its session had begun at ``begin_s``."""
    text = (FIXTURES / "access.log").read_text()
    return re.sub(
        r"\b1795514(\d{3})(\.\d{3})$", lambda at: f"{begin_s + int(at[1]) - 400}{at[2]}", text, flags=re.MULTILINE
    )


def test_sessions_become_final_records(tmp_path: Path) -> None:
    hour_ago_s = int(time.time()) - 7200
    logs = tmp_path / "logs"
    logs.mkdir()
    (tmp_path / "agent.toml").write_text(CONFIG.format(logs=logs))
    with running_node(tmp_path / "data") as node:
        home = node.home
        agent = start_speaking(
            *("ledgerd.cli.agent.agent", "run", "--config", tmp_path / "agent.toml", "--listen", "127.0.0.1:0"),
            *("--spool", tmp_path / "spool", "--nodes", node.url, "--genesis", home / "genesis.json"),
            *("--submit-key", home / "submit.pem", "--member-secret", home / "secret"),
            *("--token-file", home / "token", "--ingest-tokens", home / "tokens.json", "--log-level", "error"),
        )
        try:
            assert agent.stdout is not None
            url = agent.stdout.readline().strip()
            session = {**json.loads((FIXTURES / "player.json").read_text()), "start": hour_ago_s}
            request = urllib.request.Request(
                f"{url}/v1/ingest/player",
                json.dumps(session).encode(),
                # As a browser's beacon is typed.
                headers={"Authorization": f"Bearer {node.token}", "Content-Type": "text/plain;charset=UTF-8"},
            )
            with urllib.request.urlopen(request, timeout=60) as answer:
                assert answer.status == 202
            (logs / "access.log.1").write_text(recent_log(hour_ago_s))
            wait_until("both are final", lambda: len(node.client.get("/v1/records")["records"]) == 2, 120)
        finally:
            agent.terminate()
            agent.wait(60)
            agent.stdout.close()
        found = {}
        for row in node.client.get("/v1/records")["records"]:
            shown = json.loads(node.ctl("show", "record", f"{row['tx_id']}/{row['index']}", "--json"))
            found[row["leg"]] = shown["record"]
        watched, delivered = found["originating"], found["terminating"]
        assert watched["stream"]["quality"]["method"] == delivered["stream"]["quality"]["method"] == "summary_1"
        assert watched["stream"]["quality"]["mos_milli"] > delivered["stream"]["quality"]["mos_milli"] > 1_000
        assert (watched["octets_received"], delivered["octets_sent"]) == (2_303_000_000, 15_965_120)
        assert (watched["energy"]["device_class"], delivered["energy"]["device_class"]) == ("television", "laptop")
        assert "film-77" not in json.dumps(found)
        audit = run_program("ledgerd.cli.verify.verify", "chain", node.url, "--genesis", home / "genesis.json")
        assert (audit.returncode, ", 2 records (0 void)" in audit.stdout) == (0, True), audit.stdout + audit.stderr
