"""No statement is signed while the node is still fetching earlier blocks."""

from contextlib import closing

import pytest

from ledgerd.remote.api_client import ApiFault
from tests.ledgerd.carrier.billing.postings import steps
from tests.ledgerd.carrier.settlement.carriers_kit import Carriers, at, deck


def test_a_statement_is_neither_sent_nor_agreed_during_a_backfill(tmp_path, monkeypatch):
    with closing(Carriers(tmp_path, at(34))) as pair:
        alpha, beta = pair.both
        pair.start(deck("1.00"))
        for day in (1, 2):
            pair.call(f"call-{day}", at(day), 60)
        steps.send(pair, alpha, "2027-01-01")
        steps.sync(pair)
        height, get = len(pair.chain.blocks), pair.chain.get

        def get_during_backfill(url):
            if url.startswith(("/v1/letters", "/v1/disputes")):
                raise ApiFault("still fetching", status=503, problem={"type": "urn:ledgerd:problem:archived"})
            return get(url)

        with monkeypatch.context() as patch:
            patch.setattr(pair.chain, "get", get_during_backfill)
            patch.setattr(steps, "sync", lambda _: None)
            with pytest.raises(ApiFault, match="still fetching"):
                steps.agree(pair, beta, "2027-01-01")
            with pytest.raises(ApiFault, match="still fetching"):
                steps.send(pair, alpha, "2027-01-02")
        assert len(pair.chain.blocks) == height
        assert steps.agree(pair, beta, "2027-01-01") == "alpha pays beta 1.00 EUR."
