"""A proxy's spool keeps no row that is stored, and loses none that is not."""

import asyncio
import dataclasses
import json
import tempfile
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ledger.errors import ConfigError, StoreFull
from ledgerd.agent.sources.watched_files import parse_file_watch_settings
from tests.ledgerd.agent.sources.test_followed_file import Log

END_S = 1_790_000_000


def row(number, end_s=END_S):
    fields = {"call_id": f"c{number}", "from_tag": "1", "sip_code": "200", "caller": f"+4420790{number:05}"}
    return json.dumps(fields | {"start_time": str(end_s - 60), "end_time": str(end_s)}).encode() + b"\n"


async def spool(directory, source="kamailio", **settings):
    log = Log(directory, source)
    log.settings = dataclasses.replace(log.settings, is_deleted=True, **settings)
    await log.restart()
    return log


async def catch_up(log):
    for _ in range(6):
        log.now_ms += 3_000
        while await log.follower.poll():
            pass


@given(st.lists(st.sampled_from(["one", "many", "half", "read", "restart", "rotate"]), max_size=12), st.booleans())
def test_each_row_is_stored_once_and_then_gone(steps, is_opensips):
    async def run(directory):
        log = await spool(directory, "opensips" if is_opensips else "kamailio")
        count = rotations = 0
        unwritten = b""
        for step in ["read", *steps, "one", "read"]:
            if step in {"one", "many", "half"}:
                added = 200 if step == "many" else 1
                data = unwritten + b"".join(map(row, range(count, count + added)))
                count += added
                data, unwritten = (data[:-30], data[-30:]) if step == "half" else (data, b"")
                with log.file.open("ab") as file:
                    file.write(data)
            elif step == "restart":
                await log.restart()
            elif step == "rotate" and log.file.exists() and not unwritten:
                await catch_up(log)
                rotations += 1
                log.file.rename(f"{log.file}-2026100{rotations:03}")
            else:
                await catch_up(log)
        await log.follower.close()
        assert [json.loads(document)["call_id"] for document in log.kept] == [f"c{n}" for n in range(count)]
        assert [file.name for file in directory.glob("Master*") if file.read_bytes().strip()] == []
        assert not log.follower.counters.gaps.read()

    with tempfile.TemporaryDirectory() as directory:
        asyncio.run(run(Path(directory)))


async def test_rows_that_are_not_stored_stay(tmp_path):
    log = await spool(tmp_path, since_ms=1_000 * END_S - 1)
    log.write(row(1, END_S - 600) + row(2))
    log.failure = StoreFull("full")
    with pytest.raises(StoreFull):
        await catch_up(log)
    assert row(2) in log.file.read_bytes()
    log.failure = None
    await catch_up(log)
    await log.restart()
    await catch_up(log)
    await log.follower.close()
    assert (log.file.read_bytes().strip(), len(log.kept)) == (row(1, END_S - 600).strip(), 1)


async def test_rows_that_an_earlier_release_has_stored_are_deleted(tmp_path):
    earlier = Log(tmp_path, "kamailio")
    earlier.write(row(1) + row(2))
    await catch_up(earlier)
    await earlier.follower.close()
    log = await spool(tmp_path)
    await catch_up(log)
    await log.follower.close()
    assert (len(earlier.kept), log.kept, log.file.read_bytes().strip()) == (2, [], b"")


def test_only_the_spools_of_proxies_are_emptied():
    def is_deleted(name, source, **options):
        return parse_file_watch_settings(name, {"source": source, "follow": "file", **options}).is_deleted

    assert [is_deleted("kamailio-unsent", "kamailio"), is_deleted("opensips", "opensips")] == [True, True]
    assert [is_deleted("opensips", "opensips", then="keep"), is_deleted("asterisk", "asterisk")] == [False, False]
    with pytest.raises(ConfigError, match="only the file of Kamailio or OpenSIPS"):
        is_deleted("asterisk", "asterisk", then="delete")
