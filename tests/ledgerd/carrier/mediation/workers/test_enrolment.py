"""A code admits one machine, for an hour, until the worker is removed."""

import pytest

from ledger.errors import ConfigError
from ledgerd.carrier.installation.directory import Carrier
from ledgerd.carrier.installation.machine_links import CODE_LIFETIME_MS
from ledgerd.carrier.mediation.workers.enrolment import (
    authenticate,
    invite_worker,
    new_service_link,
    remove_worker,
    write_service_link,
)
from tests.kits.carrier_kit import make_carrier


@pytest.fixture
def carrier(tmp_path):
    return make_carrier(tmp_path, "alpha")


def invite(carrier, name="one"):
    return invite_worker(carrier, name, "wss://127.0.0.1:9090", 0)


def test_only_the_first_machine_is_admitted_until_it_is_removed(carrier, tmp_path):
    def name_of(link, time_ms=0, may_enrol=True):
        return authenticate(carrier.path, link.credential, time_ms, may_enrol=may_enrol)

    code = invite(carrier)
    first, second = (new_service_link(tmp_path / name, code, None) for name in ("first", "second"))
    assert authenticate(carrier.path, b"", 0, may_enrol=True) == name_of(first, CODE_LIFETIME_MS) == ""
    assert name_of(second, may_enrol=False) == "one"
    assert [name_of(first), name_of(second), name_of(first, CODE_LIFETIME_MS)] == ["one", "", "one"]
    write_service_link(tmp_path / "first", first)
    assert new_service_link(tmp_path / "first", code, None) == first
    with pytest.raises(ConfigError, match="this machine is a worker"):
        Carrier.open(tmp_path / "first")
    with pytest.raises(ConfigError, match="already exists"):
        invite(carrier)
    remove_worker(carrier, "one")
    assert name_of(first) == ""


@pytest.mark.parametrize("name", ["", "One", "a b", "one\n", "x" * 64, "alpha"])
def test_an_invalid_name_is_refused(carrier, name):
    with pytest.raises(ConfigError, match="name"):
        invite(carrier, name)


def test_a_carrier_cannot_become_a_worker(carrier):
    with pytest.raises(ConfigError, match="not empty"):
        new_service_link(carrier.path, invite(carrier), None)
