"""A transfer changes who has a trunk from some time on, and nothing else."""

import json
import pickle

import pytest

from ledger.errors import ConfigError
from ledgerd.base.runtime.clock import parse_time_ms
from ledgerd.carrier.mediation.routed_calls.table import RoutingTable
from ledgerd.carrier.mediation.trunks.trunks_file import read_declared_trunks, read_trunks, transfer_trunk
from ledgerd.cdr.trunks.assigned import table_of
from ledgerd.cdr.trunks.call_sides import CallSides
from ledgerd.cdr.trunks.transfers import Transfer
from tests.kits.carrier_kit import make_carrier

TRUNKS = """# Customers
[partners.beta]
address = ["192.0.2.1", "192.0.2.2"]

[partners.alpha.incoming]
channel = "PJSIP/*"

[trunks.pair]
partner = "beta"
address = ["192.0.2.3", "192.0.2.4"]

[trunks.prefixed]
partner = "delta"
address = "192.0.2.4"
tech_prefix = "77"
until = 2027-06-01
"""
MONTHS = ("2027-01-15", "2027-02-15", "2027-03-15")


@pytest.fixture
def carrier(tmp_path):
    carrier = make_carrier(tmp_path, "alpha")
    carrier.trunks.write_text(TRUNKS)
    return carrier


def transfer(carrier, trunk, partner, since):
    return transfer_trunk(carrier, Transfer(trunk=trunk, partner=partner, since=since))


def table_in(carrier):
    tables = {partner: table_of(trunks) for partner, trunks in read_trunks(carrier).items()}
    return RoutingTable("alpha", tables, declared=read_declared_trunks(carrier))


def holders(carrier, address, **fields):
    """Return who has an address in each of ``MONTHS``, as a worker finds it."""
    references = pickle.loads(pickle.dumps(table_in(carrier))).references
    calls = (CallSides(address, json.dumps(fields), setup_ms=parse_time_ms(day)) for day in MONTHS)
    return " ".join(references.find_partners(call).first for call in calls)


@pytest.mark.parametrize(("address", "neighbour"), [("192.0.2.1", "192.0.2.2"), ("192.0.2.3", "192.0.2.4")])
def test_an_address_changes_hands_without_its_neighbour(carrier, address, neighbour):
    for partner, since, expected in [
        ("gamma", "2027-02-01", "beta gamma gamma"),
        ("gamma", "2027-03-01", "beta beta gamma"),
        ("gamma", "2027-02-01", "beta gamma gamma"),
        ("beta", "2027-03-01", "beta gamma beta"),
        ("delta", "2027-02-01", "beta delta beta"),
    ]:
        before = table_in(carrier).assignments
        transfer(carrier, address, partner, since)
        assert (holders(carrier, address), holders(carrier, neighbour)) == (expected, "beta beta beta")
        assert table_in(carrier).assignments != before
    assert "# Customers" in carrier.trunks.read_text()


def test_an_assigned_address_still_wins_over_the_carriers_own_field(carrier):
    transfer(carrier, "192.0.2.1", "gamma", "2027-02-01")
    assert holders(carrier, "192.0.2.1", channel="PJSIP/proxy-1") == "beta gamma gamma"


def test_an_address_is_stored_only_in_the_trunks_file(carrier):
    transfer(carrier, "192.0.2.1", "gamma", "2027-02-01")
    files = [file for file in carrier.path.rglob("*") if file.is_file() and b"192.0.2.1" in file.read_bytes()]
    assert files == [carrier.trunks]


@pytest.mark.parametrize(
    ("trunk", "partner", "since", "message"),
    [
        ("192.0.2.9", "gamma", "2027-02-01", "no such trunk"),
        ("192.0.2.4", "gamma", "2027-02-01", "several partners share this address"),
        ("prefixed", "gamma", "2027-06-01", "not in use at that time"),
        ("192.0.2.1", "beta", "2027-02-01", "already belongs to beta"),
        ("pair", "Gamma", "2027-02-01", "invalid partner"),
        ("pair", "gamma", "February", "invalid time"),
        ("pair", "gamma", "0001-01-01", "invalid time"),
    ],
)
def test_a_refused_transfer_changes_nothing(carrier, trunk, partner, since, message):
    with pytest.raises(ConfigError, match=message):
        transfer(carrier, trunk, partner, since)
    assert carrier.trunks.read_text() == TRUNKS
