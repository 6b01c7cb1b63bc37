"""An export that release 1.9 read adds no call when it is read again, although its times are now read otherwise."""

import json
import subprocess
from datetime import UTC, datetime, timedelta

import pytest
from harness.earlier_releases import RELEASES, python_of

from ledger.util.time_units import DAY_MS
from tests.integration.carrier.backoffice.imports.sources_kit import list_sources
from tests.integration.carrier.backoffice.imports.test_calls_in_doubt import IN_UTC, put, watch_exports
from tests.integration.legs.kit import ADDRESSES, DAY, REAL_DAY, Carrier
from tests.integration.node.recording_kit import RecordingNode
from tests.kits.unpacking import install_release, unpack_commit
from tests.kits.waiting import wait_until
from tests.virtual.machine import virtual_machine

TALKS_S = (70, 0, 70, 95, 0)
ROWS = 5 * len(TALKS_S)
IN_RELEASE_1_9 = """
import json, pathlib, sys
sys.path[:0] = [".", "scripts"]
from tests.integration.carrier.backoffice.imports.sources_kit import carrier
from tests.integration.carrier.backoffice.imports.test_calls_in_doubt import IN_UTC, put, wait_for_rows

folder, config, (imported, watched) = pathlib.Path(sys.argv[1]), sys.argv[2], json.loads(sys.argv[3])
with carrier(folder, config) as alpha:
    for name, text in imported.items():
        assert alpha.import_file(text, name, choices=IN_UTC)["is_imported"]
    for name, text in watched.items():
        put(folder / "cdr" / name, text)
    wait_for_rows(alpha, int(sys.argv[4]))
"""


def exports(day, hour=9):
    """Return a file of each kind whose reading has changed. Two of its calls differ only in their time of day."""
    files = {
        "clock.csv": "Answer Date,Answer Time,Billsec",
        "ring.csv": "Start Time,End Time,Ring Time,Duration",
        "empty.csv": "Answer Time,Status,Billsec",
        "header.csv": "Answer Time (UTC+2),Billsec",
        "zones.csv": "Connect Time,Billsec",
    }
    files = {name: f"{header},Caller,Called,Orig IP,Term IP\n" for name, header in files.items()}
    for minute, talk_s in enumerate(TALKS_S):
        start = datetime(day.year, day.month, day.day, hour, 10 * minute, 30, tzinfo=UTC)
        cells = (
            f"{start:%Y%m%d,%H%M%S},{talk_s}",
            f"{start:%F %T},{start + timedelta(seconds=12 + talk_s):%F %T},12,{12 + talk_s}",
            f"{start:%F %T},ANSWERED,{talk_s if minute != 1 else 'n/a'}",
            f"{start:%F %T},{talk_s or 40}",
            f"{start:%FT%T}[Europe/Athens],{talk_s or 40}",
        )
        for place, (name, own) in enumerate(zip(files, cells, strict=True)):
            files[name] += f"{own},+3319900123{place},+44207946{hour:02}{place}0,{','.join(ADDRESSES.values())}\n"
    return files


def recorded_rows(listed):
    return sum(source["rows"]["recorded"] + source["rows"]["other"] for source in listed["sources"])


@pytest.fixture(scope="module")
def release(tmp_path_factory):
    folder = install_release(RELEASES["1.9.0"], tmp_path_factory.mktemp("release") / "program")
    return unpack_commit(RELEASES["1.9.0"], folder, "tests", "docs", "scripts")


@pytest.mark.timeout(600)
def test_a_service_skips_the_rows_that_were_imported_or_watched(release, tmp_path):
    inbox, config = watch_exports(tmp_path, 'duration_unit = "seconds"\n')
    imported, watched = exports(DAY), exports(DAY, hour=14)
    arguments = [tmp_path, config, json.dumps([imported, watched]), str(2 * ROWS)]
    subprocess.run([python_of(release), "-c", IN_RELEASE_1_9, *arguments], cwd=release, check=True, timeout=500)
    (unused := tmp_path / "unused").mkdir()
    with virtual_machine() as machine:
        machine.clock.jump(3600)
        alpha = Carrier(unused, "alpha", machine)
        alpha.continue_in(tmp_path / "alpha")
        try:
            alpha.restart()
            alpha.wait_until_idle()
            before = recorded_rows(list_sources(alpha))
            assert before > ROWS
            for name, text in imported.items():
                assert alpha.import_file(text, name, choices=IN_UTC)["is_imported"]
            for name, text in watched.items():
                put(inbox / f"again-{name}", text)
            wait_until("the files are read", lambda: not any(inbox.glob("*.csv")))
            alpha.wait_until_idle()
            listed = list_sources(alpha)
            assert recorded_rows(listed) == before
        finally:
            alpha.stop()


@pytest.mark.timeout(600)
def test_the_agent_of_a_node_recognises_the_records_of_the_rows(release, tmp_path):
    inbox, config = watch_exports(tmp_path, 'duration_unit = "seconds"\n')
    (tmp_path / "node.toml").write_text(config)

    def read(prefix, files):
        for name, text in files.items():
            put(inbox / f"{prefix}-{name}", text)
        wait_until(node.log.read_text, lambda: not any(inbox.glob("*.csv")))
        node.wait_until_drained()
        assert all("empty" in path.name for path in inbox.glob("failed/*"))
        return [each["record"] for each in node.final_records()]

    with RecordingNode(tmp_path, "--config", tmp_path / "node.toml") as node:
        node.start(release=release)
        recorded = read("first", exports(REAL_DAY))
        node.kill()
        node.start()
        assert (len(recorded), read("again", exports(REAL_DAY))) == (ROWS, recorded)
        assert sum(record["setup_ms"] % DAY_MS == 0 for record in recorded) == len(TALKS_S)
        # Only the answered row without a duration is rejected.
        assert node.get("/v1/status")["agent"]["dead_letters"] == 1
        later = exports(REAL_DAY, hour=14)
        assert len(read("later", later)) == len(records := read("later-again", later)) == 2 * ROWS - 1
        assert sum(record["setup_ms"] % DAY_MS == 0 for record in records) == len(TALKS_S)
        assert node.get("/v1/status")["agent"]["dead_letters"] == 2
