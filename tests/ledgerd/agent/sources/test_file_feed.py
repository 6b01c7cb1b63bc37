"""A fed file is stored completely, or the result says how many rows were not, and why."""

import gzip
import io
import json
from pathlib import Path

import pytest

from ledger.errors import ConfigError, EncodingError, StoreFull
from ledgerd.agent.sources.file_feed import (
    RETRY_TIMEOUT_S,
    AgentAnswer,
    AgentConnection,
    FeedResult,
    HttpSink,
    SpoolSink,
    feed,
    feed_error,
)
from ledgerd.cdr.files import document_reader
from tests.ledgerd.agent.sources.kit import KAMAILIO, Disk

CDR = b'{"call_id":"c%d","from_tag":"f","start_time":"10","end_time":"11"}'
BAD = b'{"call_id":"c","from_tag":"f","start_time":"10"}'


def feed_lines(sink: SpoolSink | HttpSink, *lines: bytes) -> FeedResult:
    return feed(KAMAILIO, io.BytesIO(b"\n".join(lines)).read, sink)


def test_feed_stores_every_record_in_the_spool(tmp_path: Path) -> None:
    disk = Disk(tmp_path)
    outcome = feed_lines(disk.sink, *(CDR % number for number in range(250)))
    assert (outcome, feed_error(outcome)) == (FeedResult(kept=250), None)
    assert disk.documents() == [CDR % number for number in range(250)]


def test_unreadable_input_becomes_a_dead_letter(tmp_path: Path) -> None:
    disk = Disk(tmp_path)
    outcome = feed_lines(disk.sink, CDR % 1, BAD, b"{x", CDR % 2)
    assert (outcome.kept, outcome.dead, outcome.left, len(outcome.faults)) == (2, 2, 0, 2)
    assert disk.documents() == [CDR % 1, CDR % 2]
    assert sorted(letter.data for letter in disk.dead) == sorted([BAD, b"{x"])
    error = feed_error(outcome)
    assert error is not None
    assert error.what == "2 of 4 records were stored; 2 are invalid and became dead letters"


def test_full_disk_stops_the_feed_and_reports_the_unsubmitted_records(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(document_reader, "READ_BYTES", 2 * len(CDR % 1) + 2)
    disk = Disk(tmp_path)
    real_append, calls = disk.spool.append, []

    def append(*arguments: object, **more: int) -> None:
        calls.append(1)
        if len(calls) == 2:
            raise StoreFull("the disk is full")
        real_append(*arguments, **more)  # type: ignore[arg-type]

    monkeypatch.setattr(disk.spool, "append", append)
    outcome = feed_lines(disk.sink, *(CDR % number for number in range(7)))
    assert (outcome.kept, outcome.left, outcome.failure, len(calls)) == (2, 5, "the disk is full", 2)
    error = feed_error(outcome)
    assert error is not None
    assert error.what == "2 of 7 records were stored; 5 were not submitted: the disk is full"


@pytest.mark.slow
def test_truncated_gzip_file_is_fed_up_to_the_truncation(tmp_path: Path) -> None:
    disk = Disk(tmp_path)
    packed = gzip.compress(b"\n".join(CDR % number for number in range(6_000)))
    assert feed(KAMAILIO, io.BytesIO(packed).read, disk.sink) == FeedResult(kept=6_000)
    outcome = feed(KAMAILIO, io.BytesIO(packed[:-9]).read, disk.sink)
    error = feed_error(outcome)
    assert error is not None
    assert 3_000 < outcome.kept < 6_000
    assert "the rest were not submitted: file: the gzip data is damaged or truncated" in error.what
    with pytest.raises(EncodingError, match="damaged or truncated"):
        feed(KAMAILIO, io.BytesIO(packed[:20]).read, disk.sink)


def test_file_in_the_wrong_format_stores_nothing(tmp_path: Path) -> None:
    disk = Disk(tmp_path)
    with pytest.raises(EncodingError, match="not valid JSON"):
        feed_lines(disk.sink, b"id,begin,end", b"1,2,3")
    assert (disk.documents(), list(disk.dead)) == ([], [])


class Agent:
    """An agent that answers as told, then 202."""

    def __init__(self, *answers: AgentAnswer) -> None:
        self.answers = list(answers)
        self.bodies: list[bytes] = []
        self.now_s = 0.0

    def post(self, body: bytes, media_type: str) -> AgentAnswer:
        assert media_type == "application/json"
        self.bodies.append(body)
        return self.answers.pop(0) if self.answers else AgentAnswer(202, b"{}")

    def pause(self, seconds: float) -> None:
        self.now_s += seconds

    def sink(self) -> HttpSink:
        return HttpSink(KAMAILIO, self.post, steady_s=lambda: self.now_s, pause=self.pause)


def problem(status: int, **members: object) -> AgentAnswer:
    return AgentAnswer(status, json.dumps({"status": status, "detail": "why not", **members}).encode())


def test_records_are_posted_to_the_agent_as_a_json_array() -> None:
    agent = Agent()
    assert feed_lines(agent.sink(), CDR % 1, CDR % 2) == FeedResult(kept=2)
    assert agent.bodies == [b"[" + CDR % 1 + b"," + CDR % 2 + b"]"]


def test_records_refused_by_the_agent_are_reported_by_file_line() -> None:
    """By their place in the post; their lines are those of the file."""
    refused = [{"entry": 2, "line": 1, "detail": "told"}]
    agent = Agent(problem(422, kept=2, refused_count=1, refused=refused))
    outcome = feed_lines(agent.sink(), b"", CDR % 1, CDR % 2, CDR % 3)
    assert (outcome.kept, outcome.dead, outcome.faults) == (2, 1, ["line 3: told"])


def test_an_agent_that_lists_fewer_than_it_refused_is_believed() -> None:
    agent = Agent(problem(422, kept=1, refused_count=2, refused=[{"entry": 1, "detail": "told"}]))
    outcome = feed_lines(agent.sink(), CDR % 1, CDR % 2, CDR % 3)
    assert (outcome.kept, outcome.dead, outcome.faults) == (1, 2, ["line 1: told", "refused"])


def test_rejected_post_counts_all_its_records_as_refused() -> None:
    outcome = feed_lines(Agent(problem(400)).sink(), CDR % 1, CDR % 2)
    assert (outcome.kept, outcome.dead, outcome.faults[1]) == (0, 2, "line 2: HTTP 400: why not")


def test_batch_with_invalid_json_is_posted_as_lines() -> None:
    """It breaks an array, so all of them stand in lines."""
    agent = Agent()
    feed_lines(agent.sink(), CDR % 1, b"{x", CDR % 2)
    assert agent.bodies == [b"\n".join([CDR % 1, b"{x", CDR % 2])]


@pytest.mark.parametrize("status", [0, 429, 503, 507])
def test_an_agent_that_is_busy_is_asked_again(status: int) -> None:
    agent = Agent(*[AgentAnswer(status, b"x")] * 3)
    assert feed_lines(agent.sink(), CDR % 1).kept == 1
    agent = Agent(*[AgentAnswer(status, b"x")] * 100)
    outcome = feed_lines(agent.sink(), CDR % 1, CDR % 2)
    assert (outcome.kept, outcome.left) == (0, 2)
    assert agent.now_s == RETRY_TIMEOUT_S
    assert "temporarily unable to accept records" in outcome.failure


@pytest.mark.parametrize("status", [301, 401, 403, 404, 415])
def test_permanent_http_error_is_not_retried(status: int) -> None:
    agent = Agent(problem(status))
    outcome = feed_lines(agent.sink(), CDR % 1)
    assert (outcome.left, len(agent.bodies)) == (1, 1)
    assert outcome.failure == f"the agent rejected the request: HTTP {status}: why not"


@pytest.mark.parametrize("url", ["", "host:80", "ftp://host", "http://h/path", "http://u:p@h", "http://h:99999999"])
def test_invalid_agent_url_is_rejected_with_the_expected_format(url: str) -> None:
    with pytest.raises(ConfigError, match="http://HOST:PORT"):
        AgentConnection(url, "kamailio", "")
