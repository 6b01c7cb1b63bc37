"""A worker's prices are those that the service would compute, and are not used once their rates have changed."""

from dataclasses import replace

import pytest
from harness.reference_carrier.installation import add_partner, read_balances
from harness.reference_carrier.model import Model
from harness.reference_carrier.partners import Shape, make_partners
from harness.reference_carrier.traffic import Traffic

from ledgerd.agent.building.settings_copies import deserialize_settings, serialize_settings
from ledgerd.agent.spool.frames import Frame
from ledgerd.base.runtime.clock import now_ms
from ledgerd.carrier.billing.legs import worker_legs
from ledgerd.carrier.mediation.router.router import Router
from ledgerd.carrier.mediation.workers.plan_runner import PlanRunner
from ledgerd.cdr.platforms.base import FoundDocument
from tests.integration.legs.kit import CENTS_A_MINUTE, DAY, Carrier, amounts_of, deck, make_calls
from tests.integration.legs.test_legs import read_rows
from tests.integration.service.virtual_kit import virtual_carrier
from tests.virtual.dates import START


class Worker:
    """Prepares all that the router reads, in its thread.

    Attributes:
        is_current: it gets the present plan before each batch.
        fetched: the names of the schedules that it has asked for.
    """

    def __init__(self):
        self.is_current, self.fetched = True, []
        self._runner = self._pricer = None

    def prepare(self, router, frames, now_ms):
        if self.is_current:
            plan = router.plans.current(router.table)
            copy = deserialize_settings(serialize_settings(plan))
            self._pricer = self._remote_pricer(copy, plan)
            self._runner = PlanRunner(copy, self._pricer)
        documents = [FoundDocument(frame.document) for frame in frames]
        return self._runner.run(frames[0].kind, documents, router.numbers.evidence.usual_formats(), now_ms)

    def _remote_pricer(self, copy, plan):
        terms = [
            replace(each, schedule=replace(each.schedule, path=each.schedule.path / "absent"))
            for each in copy.pricing.terms
        ]
        pricer = copy.pricing._replace(terms=terms).remote_pricer(self._pricer)
        for name in pricer.missing_schedules():
            pricer.add_schedule(name, plan.pricing.export_schedule(name))
            self.fetched.append(name)
        assert pricer.missing_schedules() == []
        return pricer


@pytest.fixture
def worker(monkeypatch):
    def read_and_prepare(router):
        batch = read(router)
        if not batch.frames:
            return batch
        results = worker.prepare(router, batch.frames, now_ms())
        return replace(batch, frames=list(map(Frame.with_reading, batch.frames, results, strict=False)))

    worker, read = Worker(), Router._read_spool
    monkeypatch.setattr(Router, "_read_spool", read_and_prepare)
    return worker


@pytest.fixture
def alpha(tmp_path, worker):
    with virtual_carrier(tmp_path, kind=Carrier) as carrier:
        yield carrier


def count_prepared(alpha):
    status = alpha.request("GET", "/v1/chains")
    return status["prepared_calls"], status["prepared_legs"]


def read_legs(alpha):
    """A rebuild marks a second failed attempt at one supplier as a duplicate, which leaves it without a price."""
    alpha.stop()
    answered = "SELECT * EXCLUDE (id, found_ms) FROM book.leg WHERE recorded_ring_ms IS NOT NULL"
    queries = (
        answered,
        "SELECT * EXCLUDE (id, found_ms, outcome, height, price) FROM book.leg",
        "FROM book.quality",
        "FROM book.ported",
    )
    return [row for query in queries for row in read_rows(alpha, f"{query} ORDER BY ALL")]


@pytest.mark.slow
def test_the_legs_of_workers_equal_the_model_and_those_that_are_rebuilt(alpha, worker):
    shape = Shape(today=START.date(), partners=4, with_ledgerd=0, days=11, prefixes=400, us_rows=60)
    partners = make_partners(shape)
    traffic = Traffic(shape, partners)
    calls = traffic.history(400)
    for partner in partners:
        add_partner(alpha.request, shape, partner)
    alpha.wait_until_idle()
    # The service examines calls again until it has learnt the number formats of their trunks.
    alpha.post_cdrs(traffic.arrivals(calls[:150]))
    alpha.wait_until_idle()
    for some in (calls[150:275], calls[275:]):
        _, before = count_prepared(alpha)
        alpha.post_cdrs(traffic.arrivals(some))
        alpha.wait_until_idle()
        assert count_prepared(alpha)[1] - before > 1.5 * len(some)
    assert [read_balances(alpha.request, each) for each in partners] == list(map(Model(calls).balances, partners))

    committed = read_legs(alpha)
    alpha.rebuild_database()
    assert read_legs(alpha) == committed


def test_the_service_prices_what_a_worker_has_priced_by_earlier_rates_or_not_at_all(alpha, worker, monkeypatch):
    calls, rates = make_calls(16), CENTS_A_MINUTE | {"beta": {"44": 7, "447": 20}}
    alpha.add_partners()
    alpha.wait_until_idle()
    alpha.deliver(calls[:4], "live")
    assert (count_prepared(alpha), len(worker.fetched)) == ((4, 8), 2)

    worker.is_current = False
    alpha.request("POST", "/v1/partners/beta/rates", {"prices": deck(rates["beta"]), "first_day": str(DAY)})
    alpha.wait_until_idle()
    alpha.deliver(calls[4:8], "live")
    assert count_prepared(alpha) == (8, 8)

    worker.is_current = True
    with monkeypatch.context() as patch:
        patch.setattr(worker_legs, "SCHEDULE_BYTES_MAX", 0)
        alpha.deliver(calls[8:12], "live")
    assert count_prepared(alpha) == (12, 12)

    alpha.deliver(calls[12:], "live")
    assert count_prepared(alpha) == (16, 20)
    assert [name.partition("/")[0] for name in worker.fetched[2:]] == ["beta", "beta"]
    assert alpha.close_day() == amounts_of(calls, rates)
    alpha.audit()
