"""Blocks without transactions cost the settlement service one statement, and hide nothing from it."""

from unittest.mock import Mock

import pytest

from ledgerd.carrier.billing.accounts.alerts import AlertSender
from ledgerd.carrier.service import settlement_service
from tests.ledgerd.carrier.billing.postings import steps
from tests.ledgerd.carrier.settlement.carriers_kit import WAIT_MS, Carriers, Cdr, at, deck


def test_heartbeats_advance_the_database_until_a_record_is_overdue(pair: Carriers) -> None:
    service, tables = pair.beta.service, pair.beta.tables

    def outcomes() -> list[str]:
        assert tables.read_position()[:2] == (len(pair.chain.blocks), pair.chain.times[-1])
        assert tables.wait_until_synced(len(pair.chain.blocks), 0)
        return [outcome for (outcome,) in tables.fetch_rows("SELECT outcome FROM book.call ORDER BY start")]

    pair.start(deck("1.00"))
    pair.beta.record(Cdr("alone", at(33), 60, True))
    service.catch_up()
    assert outcomes() == ["waiting"]
    pair.chain.heartbeat()
    tables.db = Mock(wraps=tables.db)
    service.catch_up()
    assert [name for name, _, _ in tables.db.mock_calls] == ["execute"]
    tables.db = tables.db._mock_wraps
    assert outcomes() == ["waiting"]
    assert service.is_idle()

    # The block's time counts, even if this machine's clock is behind.
    pair.chain.heartbeat(WAIT_MS)
    pair.chain.now_ms -= WAIT_MS
    service.catch_up()
    assert outcomes() == ["only-ours"]
    pair.chain.now_ms += WAIT_MS

    pair.chain.heartbeat()
    pair.call("both", at(33, 50_000), 60)
    pair.chain.heartbeat()
    service.catch_up()
    assert outcomes() == ["only-ours", "matched"]


@pytest.mark.slow
def test_disputes_are_read_unless_none_exists_and_all_blocks_are_empty(
    pair: Carriers, monkeypatch: pytest.MonkeyPatch
) -> None:
    beta, read = pair.beta, Mock(wraps=settlement_service.send_dispute_alerts)
    monkeypatch.setattr(settlement_service, "send_dispute_alerts", read)
    settings = settlement_service.SettleSettings(beta.client, beta.folder, [], WAIT_MS)
    tasks = settlement_service._periodic_tasks(settings, beta.service, AlertSender(beta.folder, None))
    (task,) = [task for task in tasks if task.failure.startswith("disputes")]

    def count_readings() -> int:
        read.reset_mock()
        for _ in range(3):
            pair.chain.heartbeat()
            beta.service.catch_up()
            task.run()
        return read.call_count

    pair.start(deck("1.00"))
    pair.call("one", at(2), 60)
    pair.sync()
    assert (count_readings(), count_readings()) == (1, 0)
    steps.claim(pair, pair.alpha, "2027-01-02", "shortfall", amount="7.00")
    assert (count_readings(), count_readings()) == (3, 3)
    assert beta.service.progress.disputes_waiting == 1
