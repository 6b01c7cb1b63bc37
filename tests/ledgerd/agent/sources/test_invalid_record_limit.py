"""Every intake stops early at a flood of invalid rows, says so, and loses nothing."""

import gzip
import io
import json

import pytest

from ledger.errors import FieldError
from ledgerd.agent.sources.file_feed import feed, feed_error
from ledgerd.agent.sources.kafka_messages import MessageReader
from ledgerd.cdr import invalid_record_limit
from ledgerd.node.api.ingest.batch import parse_each, split_records, store_documents
from tests.ledgerd.agent.http_kit import BAD, CDR, Desk
from tests.ledgerd.agent.sources.kit import KAMAILIO, Disk
from tests.ledgerd.agent.sources.watch_kit import Place

ROWS = 100_000
READ_MAX = 2_000
"""Reading stops after the batch in which the limit is passed."""
FLOOD = gzip.compress((BAD + b"\n") * ROWS, mtime=0)


@pytest.fixture(autouse=True)
def low_limits(monkeypatch):
    monkeypatch.setattr(invalid_record_limit, "INVALID_MAX", 100)
    monkeypatch.setattr(invalid_record_limit, "SKIPPED_MAX", 100)
    monkeypatch.setattr(invalid_record_limit, "LINES_MAX", ROWS)


@pytest.mark.parametrize("body", [FLOOD, b"[" + b"{}," * ROWS + b"{}]", b"[" + b"1," * ROWS + b"1]"])
async def test_post_with_too_many_invalid_records_is_refused_with_413(body):
    desk = Desk()
    reply, answer = await desk.ask(body)
    assert (reply.status, answer["kept"], answer["refused_count"]) == (413, 0, len(desk.dead))
    assert "the rest was not read" in answer["detail"]
    assert len(desk.dead) <= READ_MAX


async def test_post_with_mostly_valid_records_is_read_to_its_end():
    reply, answer = await Desk().ask(b"\n".join([CDR, CDR, BAD] * 1_000))
    assert (reply.status, answer["kept"], answer["refused_count"]) == (422, 2_000, 1_000)


@pytest.mark.parametrize(
    ("text", "reason"), [(CDR + b"\n" * (ROWS + 1), "too many lines"), (b'{"calls":[]}\n' * ROWS, "not calls")]
)
async def test_post_of_rows_that_are_not_calls_is_kept_as_one_dead_letter(text, reason):
    desk, body = Desk(), gzip.compress(text)
    reply, answer = await desk.ask(body)
    assert (reply.status, desk.dead) == (400, [(1, body)])
    assert reason in answer["detail"]


async def test_watched_file_moves_to_failed(tmp_path):
    place = Place(tmp_path, settle_s=0, is_deleted=True)
    place.write("a.gz", FLOOD)
    await place.poll()
    assert (tmp_path / "failed" / "a.gz").read_bytes() == FLOOD
    assert (tmp_path / "failed" / "a.gz.reason").read_text().startswith("too many invalid records")
    assert len(place.desk.dead) <= READ_MAX


def test_feed_says_that_the_rest_was_not_read(tmp_path):
    outcome = feed(KAMAILIO, io.BytesIO(FLOOD).read, Disk(tmp_path).sink)
    assert outcome.dead <= READ_MAX
    assert "the rest was not read" in str(feed_error(outcome))


def test_kafka_message_becomes_a_dead_letter():
    found = list(MessageReader(KAMAILIO).read(FLOOD, "cdrs/0/7"))
    assert len(found) <= READ_MAX
    assert found[-1].document == FLOOD
    assert "too many invalid records" in str(found[-1].fault)


async def test_node_also_stops_reading_at_the_invalid_record_limit():
    def refuse(_document):
        raise FieldError("missing field", where="record")

    entries, _ = split_records(gzip.decompress(FLOOD))
    response = await store_documents(None, entries, parse_each(refuse), is_array=True)
    assert response.status == 413
    assert json.loads(response.body)["refused_count"] <= READ_MAX
