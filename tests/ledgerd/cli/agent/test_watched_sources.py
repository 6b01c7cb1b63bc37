"""``ledgerctl connect`` watches each file that it has previewed once, and no call twice."""

import json
import time
import tomllib
from datetime import UTC, datetime
from fnmatch import fnmatchcase

import pytest
from hypothesis import given
from hypothesis import strategies as st
from typer.testing import CliRunner

from ledgerd.cli.agent.file_patterns import USUAL_PATTERNS, choose_patterns
from ledgerd.cli.ledgerctl import app
from tests.ledgerd.cdr.platforms.cucm.kit import CDR_FILE, FIXTURES

START_S = int(time.time()) - 86_400
NAMES = st.builds(
    "{}{}{}".format,
    st.sampled_from(["cdr", "cdr_", "cmr_", "calls [old] ", "a*"]),
    st.sampled_from(["", "1", "20270108"]),
    st.sampled_from(["", ".csv", ".json", ".jsonl", ".json.gz"]),
)


def connect(place, config):
    return CliRunner().invoke(app, ["connect", str(place), "--config", str(config), "--timezone", "UTC", "--yes"])


@given(st.dictionaries(NAMES, st.booleans(), min_size=1), st.sampled_from([*USUAL_PATTERNS, "kamailio"]))
def test_patterns_match_each_own_file_once_and_no_other(is_own, platform):
    own = [name for name in is_own if is_own[name]]
    patterns = choose_patterns(platform, own, is_own.keys() - own)
    assert {name: sum(fnmatchcase(name, pattern) for pattern in patterns) for name in is_own} == is_own


def test_files_with_unusual_names_are_watched_and_others_are_named(tmp_path):
    folder = tmp_path / "incoming"
    folder.mkdir()
    (folder / "cdr.csv").write_bytes(CDR_FILE)
    (folder / "cmr.csv").write_bytes(next(FIXTURES.glob("cmr_*")).read_bytes())
    (folder / "notes.txt").write_text("Ask the vendor about the format.\n")
    done = connect(folder, tmp_path / "agent.toml")
    assert "notes.txt: its format was not recognised, so it is skipped" in done.output, (done.output, done.exception)
    watches = tomllib.loads((tmp_path / "agent.toml").read_text())["watch"].values()
    assert {watch["source"]: watch["pattern"] for watch in watches} == {"cucm-cdr": "cdr*.csv", "cucm-cmr": "cmr*.csv"}


def asterisk_call(number):
    begin_s = START_S + 10 * number
    start, answer, end = (f"{datetime.fromtimestamp(begin_s + at_s, UTC):%F %T}" for at_s in (0, 5, 65))
    parties = {"accountcode": "", "src": "+442079460101", "dst": "+12125550142", "dcontext": "out", "clid": ""}
    channels = {"channel": f"PJSIP/a-{number}", "dstchannel": f"PJSIP/b-{number}", "lastapp": "Dial", "lastdata": ""}
    times = {"start": start, "answer": answer, "end": end, "duration": "65", "billsec": "60"}
    return parties | channels | times | {"disposition": "ANSWERED", "amaflags": "3", "uniqueid": f"{begin_s}.{number}"}


@pytest.mark.parametrize(("numbers", "is_refused"), [(range(398, 400), True), (range(400, 402), False)])
def test_second_file_with_a_platforms_same_calls_is_refused(tmp_path, numbers, is_refused):
    config = tmp_path / "agent.toml"
    rows = (",".join(f'"{cell}"' for cell in asterisk_call(number).values()) + "\n" for number in range(400))
    (tmp_path / "Master.csv").write_text("".join(rows))
    (tmp_path / "calls.json").write_text("".join(json.dumps(asterisk_call(number)) + "\n" for number in numbers))
    for _ in range(2):
        assert connect(tmp_path / "Master.csv", config).exit_code == 0
    before = config.read_text()
    done = connect(tmp_path / "calls.json", config)
    assert ("has the same calls" in str(done.exception), config.read_text() == before) == (is_refused, is_refused)
