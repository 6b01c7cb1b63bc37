"""The service of a carrier whose partners do not run ledgerd."""

from contextlib import contextmanager

import msgspec

from tests.integration.service.whole_way_kit import INTERVALS, PARAMETERS, Service


@contextmanager
def lone_carrier(folder, monkeypatch):
    for name, value in INTERVALS.items():
        monkeypatch.setattr(name, value)
    parameters = msgspec.structs.replace(PARAMETERS, heartbeat_slots=20)
    monkeypatch.setattr("ledgerd.carrier.service.own_chain.PARAMETERS", parameters)
    service = Service(folder, "alpha")
    service.start()
    try:
        yield service
    finally:
        service.stop()
