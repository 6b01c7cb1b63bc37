"""The calls that the router of release 1.3 passed on are recognised in any source."""

import asyncio
import json
import subprocess
import time

import pytest
from harness.earlier_releases import python_of

from tests.kits.unpacking import install_release
from tests.ledgerd.carrier.mediation.router.sources_kit import ADDRESSES, Call, Carrier, sides_of

pytestmark = pytest.mark.usefixtures("fixed_date")
ROUTE = """
import asyncio, json, pathlib, sys, time
time.time_ns = lambda: int(sys.argv[2])
from ledgerd.agent.routing.router import Router, RouterSettings
from ledgerd.agent.routing.table import ALWAYS, Destination, RoutingTable
from ledgerd.cdr.platforms.base import FoundDocument
from ledgerd.cdr.platforms.mapping.adapter import export_adapter
from ledgerd.file_checks.exports.export_file import ExportFile
from ledgerd.file_checks.exports.worker import to_documents
from ledgerd.file_checks.verdict.choices import Choices

async def route(folder, tables, cdrs):
    async def add(documents, _readings):
        print(len(documents))

    table = RoutingTable("alpha", tables, {name: Destination(name, ALWAYS) for name in tables})
    router = Router(RouterSettings(folder / "router", bytes(range(32))), table)
    router.set_routes(table, dict.fromkeys(tables, add))
    await router.intake.keep(router.adapters.by_name["kamailio"], [FoundDocument(json.dumps(c).encode()) for c in cdrs])
    for file in folder.glob("earlier-*.csv"):
        with ExportFile(file, Choices(timezone="UTC")) as export:
            await router.intake.keep(export_adapter(), to_documents(list(export.rows("imported"))))
    while await router.step():
        pass
    await router.stop()

asyncio.run(route(pathlib.Path(sys.argv[1]), *json.load(sys.stdin)))
"""


def make_call(number, **fields):
    return Call(f"{number:016}@example.com", caller=f"+3319900{number:04}", called=f"+44207946{number:04}", **fields)


@pytest.mark.slow
async def test_earlier_calls_are_not_recorded_again(tmp_path):
    live, with_ids, without_ids = ([make_call(first), make_call(first + 1, talk_ms=0)] for first in (1, 3, 5))
    alpha = Carrier(tmp_path)
    for name, calls, without in (("a", with_ids, []), ("b", without_ids, ["Call-ID"])):
        alpha.read_export(calls, without=without)
        (tmp_path / "calls.csv").rename(tmp_path / f"earlier-{name}.csv")
    python = python_of(install_release("68334170", tmp_path / "release"))
    command = [python, "-P", "-c", ROUTE, tmp_path, str(time.time_ns())]
    given = json.dumps([alpha.tables, [call.cdr() for call in live]])
    delivered = await asyncio.to_thread(subprocess.check_output, command, input=given, text=True)
    assert delivered.split()[:2] == ["6", "6"]

    alpha.tables |= {"dune": {"address": ADDRESSES["elm"]}, "elm": {"address": ADDRESSES["dune"]}}
    async with alpha:
        await alpha.send(*live)
        await alpha.load(*with_ids)
        await alpha.load(*without_ids, without=["Call-ID"])
        # They are repeated only to their first partners, under the record keys that those have.
        assert alpha.sides() == sides_of([*live, *with_ids, *without_ids])
        assert {generation for *_, generation in alpha.records} == {0}
        alpha.records.clear()
        alpha.tables |= {name: {"address": ADDRESSES[name]} for name in ("dune", "elm")}
        alpha.apply()
        await alpha.send(*with_ids, without_ids[0])
        await alpha.load(*live, new := make_call(7), rounding_ms=900)
        assert (alpha.sides(), alpha.doubts()) == (sides_of([new]), [])
