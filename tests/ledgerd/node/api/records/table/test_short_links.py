"""A table that leaves partner references on the chain answers like one that has them."""

from contextlib import closing
from functools import partial
from random import Random

from msgspec.structs import asdict

from ledger.cdr import LinkedRecord
from ledger.codec import encode
from ledger.transaction import make_transaction
from ledgerd.node.api.records import downloads
from ledgerd.node.api.records.filters import read_filters
from ledgerd.node.api.records.table.record_table import RecordTable
from tests.integration.api_node import KEY, MEMBER, NOW_MS, ApiNode
from tests.ledgerd.node.api.records.table import kit


def answers(table):
    for query in ({}, {"talk_above": "30"}, {"carrier": "carrier-b"}):
        with table.query() as session:
            part, _ = downloads.make_part(session, read_filters(query, kit.KEYS), "csv", 0, table.progress.height)
        with part:
            yield kit.search(table, query), part.read()


async def test_searches_and_downloads_have_whole_references_and_an_archive_gets_them_stored(tmp_path):
    node, links = ApiNode(version=2), [Random(seed).randbytes(40) for seed in range(50)]
    linked = [
        LinkedRecord(**asdict(record) | {"version": 2, "link": link})
        for record, link in zip(kit.RECORDS, links, strict=False)
    ]
    records = [encode(record) for record in linked + kit.RECORDS[50:]]
    sign = partial(
        make_transaction,
        key=KEY,
        member_id=MEMBER,
        chain_id=node.chain_id,
        created_ms=NOW_MS,
        expires_ms=NOW_MS + 60_000,
    )
    submitted = await node.submit_transactions([encode(sign(records[first::2])) for first in range(2)])
    assert [each.error for each in submitted] == [None, None]
    await node.tick(3)
    results = []
    for shortens_links, stored_bytes in ((True, 5), (False, 40)):
        with closing(RecordTable(node.store, node.genesis, tmp_path, shortens_links=shortens_links)) as table:
            while table.step():
                pass
            stored = {link for (link,) in table.read("SELECT link FROM record")}
            assert stored == {None, *(link[:stored_bytes].hex() for link in links)}
            results.append(list(answers(table)))
    assert results[0] == results[1]
