"""docs/operate/workers.md: services that divide the partners together bill what one would."""

import asyncio
import json
from contextlib import ExitStack
from decimal import Decimal
from functools import partial

import pytest
from harness.reference_carrier.installation import add_partner, chain_path, declare_billed_elsewhere, read_balances
from harness.reference_carrier.model import Model
from harness.reference_carrier.partners import REGION, Shape, make_partners
from harness.reference_carrier.traffic import Traffic

from tests.integration.carrier.mediation.workers.test_workers import LAST_DAY, TODAY, broker, pytestmark  # noqa: F401
from tests.integration.operations.snapshot_kit import ctl
from tests.integration.service.whole_way_kit import RefusedError, until, until_equal
from tests.kits.carrier_kit import make_carrier
from tests.kits.service_kit import serving

ONE_WATT = '[energy]\ndevice_class = "none"\ngrid_zone = "GB"\nserver_mw = 1000\npue_milli = 1000\n'
SHAPE = Shape(today=TODAY, partners=6, with_ledgerd=0, days=4, prefixes=400, us_rows=60)


def request(service, method, path, body=None):
    status, answer = service.request(method, path, body)
    if status >= 300:
        raise RefusedError(str(answer))
    return answer


def make_service(folder, kafka, topic, group):
    folder.mkdir()
    carrier = make_carrier(folder, "alpha")
    watch = f'topic = "kafka://{kafka.address}/{topic}"\nsource = "kamailio"\ngroup = "{group}"\n'
    carrier.agent_config.write_text(f'region = "{REGION}"\n{ONE_WATT}[watch.cdrs]\n{watch}')
    return carrier


def set_up(service, own_partners, partners):
    for partner in partners:
        if partner in own_partners:
            add_partner(partial(request, service), SHAPE, partner)
        else:
            declare_billed_elsewhere(partial(request, service), partner, "alpha")


def read_server_millijoules(service):
    report = request(service, "GET", f"/v1/traffic?first_day={SHAPE.first_day}&last_day={TODAY}")
    return 3_600_000 * sum(method["server_wh"] for method in report["energy"])


@pytest.mark.timeout(900)
def test_three_services_together_equal_the_model_despite_a_kill(tmp_path, broker):  # noqa: F811
    partners = make_partners(SHAPE)
    traffic = Traffic(SHAPE, partners)
    calls = traffic.history(600)
    model, shares = Model(calls), [partners[first::3] for first in range(3)]
    asyncio.run(broker.make_topic("divided", 2))
    carriers = [make_service(tmp_path / name, broker, "divided", name) for name in ("east", "north", "west")]

    def produce(some):
        asyncio.run(broker.put("divided", [json.dumps(cdr).encode() for cdr in traffic.arrivals(some)]))

    with ExitStack() as stack:
        services = [stack.enter_context(serving(carrier)) for carrier in carriers]
        for service, share in zip(services, shares, strict=True):
            set_up(service, share, partners)
        produce(calls[:300])
        until(lambda: services[0].get("/v1/reconciliation")["days"])
        services[0].process.kill()
        services[0].process.wait()
        produce(calls[300:])
        services[0] = stack.enter_context(serving(carriers[0]))
        for service, share in zip(services, shares, strict=True):
            ask = partial(request, service)
            for partner in share:
                until_equal(partial(read_balances, ask, partner), model.balances(partner))
            until_equal(lambda ask=ask: ask("GET", "/v1/reconciliation")["items"], [])
            for partner in share:
                path, period = f"{chain_path(partner)}/settlement", f"{SHAPE.first_day}..{LAST_DAY}"
                until(
                    partial(
                        ask, "POST", f"{path}/balances", {"partner": partner.name, "period": period, "step": "send"}
                    )
                )
                payments = ask("GET", f"{path}/statements/{partner.name}/{period}")["payments"]
                billed = sum(Decimal(payment["amount"]) for payment in payments)
                assert billed == abs(model.balance(partner, SHAPE.first_day, LAST_DAY))
            # A call's energy is with its customer, and nowhere else.
            talk_ms = sum(call.talk_ms for call in calls if call.customer.partner in share)
            # At one watt, a millisecond takes a millijoule. The report rounds to 3.6 mJ.
            until_equal(partial(read_server_millijoules, service), pytest.approx(talk_ms, abs=4))


@pytest.mark.timeout(600)
def test_another_service_in_the_group_stops_the_closing_only_on_the_same_topic(tmp_path, broker):  # noqa: F811
    partners = make_partners(SHAPE)[:1]
    for topic in ("shared", "apart"):
        asyncio.run(broker.make_topic(topic, 2))
    topics = {"east": "shared", "west": "shared", "north": "apart"}

    def kinds_of(service):
        return {item["kind"] for item in service.get("/v1/reconciliation")["items"]}

    with ExitStack() as stack:
        carriers = [make_service(tmp_path / name, broker, topic, "alpha") for name, topic in topics.items()]
        east, west, north = services = [stack.enter_context(serving(carrier)) for carrier in carriers]
        for service in services:
            set_up(service, partners, partners)
        until(lambda: "shared_group" in kinds_of(east) & kinds_of(west))
        assert "in the same consumer group, alpha" in ctl("doctor", "--home", east.carrier.path).output
        closing = {"partner": partners[0].name, "period": f"{SHAPE.first_day}..{LAST_DAY}", "step": "send"}
        status, refusal = east.request("POST", f"{chain_path(partners[0])}/settlement/balances", closing)
        assert (status >= 400, "same consumer group" in str(refusal)) == (True, True)
        assert "shared_group" not in kinds_of(north)


@pytest.mark.timeout(600)
def test_a_service_that_shared_its_group_bills_everything_only_after_it_gets_a_new_one(tmp_path, broker):  # noqa: F811
    partners = make_partners(SHAPE)
    traffic = Traffic(SHAPE, partners)
    calls = traffic.history(200)
    asyncio.run(broker.make_topic("mended", 2))
    east, west = (make_service(tmp_path / name, broker, "mended", "forgotten") for name in ("east", "west"))

    def kinds_of(service):
        return {item["kind"] for item in service.get("/v1/reconciliation")["items"]}

    with serving(west) as first:
        set_up(first, partners[3:], partners)
        asyncio.run(broker.put("mended", [json.dumps(cdr).encode() for cdr in traffic.arrivals(calls)]))
        until(lambda: first.get("/v1/reconciliation")["days"])
        with serving(east) as second:
            set_up(second, partners[:3], partners)
            until(lambda: "shared_group" in kinds_of(second))
    with serving(east) as alone:
        assert "shared_group" in until(lambda: kinds_of(alone))
    east.agent_config.write_text(east.agent_config.read_text().replace("forgotten", "east"))
    with serving(east) as mended:
        for partner in partners[:3]:
            until_equal(partial(read_balances, partial(request, mended), partner), Model(calls).balances(partner))
        until_equal(partial(kinds_of, mended), set())
