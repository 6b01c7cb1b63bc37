"""Each row of the router's spool, and each transaction of the carrier's chain, is in exactly one manifest."""

from collections import Counter
from contextlib import closing
from itertools import pairwise

import pytest

from ledger.errors import StoreError
from ledgerd.base.runtime.keyfile import read_secret
from ledgerd.carrier.mediation.routed_calls.manifests import ManifestLog
from ledgerd.carrier.mediation.router.router import Router
from ledgerd.cdr.platforms.base import DocumentKind
from ledgerd.records.vault.vault import Vault
from tests.integration.legs.kit import Carrier, amounts_of, make_calls
from tests.integration.legs.test_legs import read_rows
from tests.integration.service.virtual_kit import virtual_carrier

YEAR_S = 366 * 86_400


@pytest.fixture
def alpha(tmp_path):
    with virtual_carrier(tmp_path, kind=Carrier) as carrier:
        carrier.add_partners()
        carrier.wait_until_idle()
        yield carrier


def read_fates(alpha):
    """Stop the service; return the rows by whether they are from a file, and by fate."""
    alpha.stop()
    with closing(Vault(alpha.carrier.spool / "vault", read_secret(alpha.carrier.secret))) as vault:
        manifests = list(ManifestLog(vault))
    assert manifests[0].first_row == 1
    assert all(before.end_row == after.first_row for before, after in pairwise(manifests))
    assert all(sum(count.rows for count in each.counts) == each.end_row - each.first_row for each in manifests)
    named = [tx_id.hex() for manifest in manifests for tx_id in manifest.chain.transactions]
    assert sorted(named) == sorted({place[:64] for (place,) in read_rows(alpha, "SELECT record_ours FROM book.call")})
    fates = Counter()
    for count in (count for manifest in manifests for count in manifest.counts):
        assert (count.source.kind == DocumentKind.KAMAILIO) == (not count.source.export)
        fates["file" if count.source.export else "live", count.fate] += count.rows
    return fates


def test_each_row_has_the_fate_that_it_met(alpha):
    *calls, stranger, ancient = make_calls(12)
    alpha.deliver(calls[:6], "live")
    alpha.deliver(calls[4:], "file")
    alpha.deliver(calls[:3], "live")
    unknown = stranger.cdr() | {"src_ip": "203.0.113.1", "dst_ip": "203.0.113.2"}
    alpha.post_cdrs([unknown, unknown, ancient._replace(setup_s=ancient.setup_s - 2 * YEAR_S).cdr()])
    alpha.wait_until_idle()
    assert read_fates(alpha) == {
        ("live", "delivered"): 6,
        ("file", "delivered"): 4,
        ("file", "repeated"): 2,
        ("live", "repeated"): 4,
        ("live", "held"): 1,
        ("live", "rejected"): 1,
    }


def test_a_batch_whose_manifest_was_not_written_is_completed(alpha, monkeypatch):
    def fail(*_):
        raise StoreError("the disk is full")

    calls = make_calls(10)
    alpha.deliver(calls[:4], "live")
    with monkeypatch.context() as patch:
        patch.setattr(Router, "_commit", fail)
        alpha.post_cdrs(call.cdr() for call in calls[2:])
        alpha.advance(12)
        assert alpha.request("GET", "/v1/chains")["calls"]["delivered"] == 4
    alpha.wait_until_idle()
    assert alpha.close_day() == amounts_of(calls)
    assert read_fates(alpha) == {("live", "delivered"): 10, ("live", "repeated"): 2}
