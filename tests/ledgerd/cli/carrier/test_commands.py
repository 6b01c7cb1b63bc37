"""What ``init``, ``invite`` and ``join`` do and refuse before any connection is made."""

import shlex

import pytest
from typer.testing import CliRunner

from ledgerd.carrier.installation.directory import Carrier
from ledgerd.carrier.mediation.trunks.trunks_file import parse_trunk
from ledgerd.carrier.service.chain_settings import read_platform, read_routing
from ledgerd.cli.carrier.pairing import finish
from ledgerd.cli.ledgerctl import app
from ledgerd.records.partners.call_routes import FROM_PARTNER
from tests.kits.carrier_kit import two_carriers
from tests.ledgerd.cdr.trunks.kit import route_with


def run(command, home):
    return CliRunner().invoke(app, [*shlex.split(command), "--home", str(home)])


@pytest.mark.parametrize(
    ("options", "endpoint", "listen"),
    [
        ("--endpoint ledger.alpha.example", "wss://ledger.alpha.example:9090", "*:9090"),
        ("--endpoint [2001:db8::1]:443", "wss://[2001:db8::1]:443", "*:443"),
        ("--endpoint 192.0.2.1:443 --listen 10.0.0.1:9090", "wss://192.0.2.1:443", "10.0.0.1:9090"),
        ("", "", "127.0.0.1:9090"),
    ],
)
def test_init_listens_where_partners_dial_and_names_the_offline_file(tmp_path, options, endpoint, listen):
    printed = run(f"init alpha {options}", tmp_path).output
    carrier = Carrier.open(tmp_path)
    assert (carrier.settings.endpoint, carrier.settings.listen) == (endpoint, listen)
    assert f"offline once your first agreement is signed: {carrier.govern_key}" in printed
    assert carrier.read_admin_token() not in printed


@pytest.mark.parametrize("options", ["Alpha", "alpha --endpoint https://alpha", "alpha --api 8080"])
def test_init_with_an_invalid_value_creates_nothing(tmp_path, options):
    assert run(f"init {options}", tmp_path / "home").exit_code == 1
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize(
    ("command", "error"),
    [
        ("invite alpha", "must differ from your own"),
        ("invite Gamma", "invalid carrier name"),
        ("invite gamma delta", "exactly one partner"),
        ("invite gamma --shared beta", "cannot be added to a private chain"),
        ("invite gamma --shared ../x", "invalid chain name"),
        ("invite gamma --trunk 203.0.113", "invalid trunk"),
        ("invite gamma --weight 5", "same weight"),
        ("invite gamma --cancel", "no open invitation"),
        ("join ledgerd1abc", "incomplete or mistyped"),
    ],
)
def test_a_mistake_is_refused_before_an_invitation_exists(tmp_path, command, error):
    alpha = two_carriers(tmp_path)[0].carrier
    assert error in str(run(command, alpha.path).exception)
    assert list(alpha.invitations_path.iterdir()) == []


@pytest.mark.parametrize(
    "words", ["beta 203.0.113.7", "beta channel=beta-*", "beta outgoing:trunk=beta-*", "alpha trunk=customer-*"]
)
def test_trunk_with_an_unambiguous_direction_gets_no_warning(tmp_path, words):
    result = run(f"trunks add {words}", two_carriers(tmp_path)[0].carrier.path)
    assert (result.exit_code, result.stderr) == (0, "")


def test_trunks_add_takes_addresses_and_patterns_as_well_as_a_name(tmp_path):
    home = two_carriers(tmp_path)[0].carrier.path
    added = run("trunks add beta 203.0.113.0/24 'outgoing:trunk=beta-*' 2001:db8::1", home)
    assert added.exit_code == 0
    assert run("trunks add beta gold --address 192.0.2.7", home).exit_code == 0
    assert run("trunks add beta 192.0.2.8 192.0.2.9 --direction incoming", home).exit_code == 2
    assert run("trunks add beta silver", home).exit_code == 1
    listed = run("trunks add beta 192.0.2.10", home).stdout.removeprefix("beta: ").strip().split(", ")
    assert set(listed) == {"gold", "203.0.113.0/24", "outgoing:trunk=beta-*", "2001:db8::1", "192.0.2.10"}


def test_an_assumed_direction_is_stated_with_the_command_that_changes_it(tmp_path, capsys):
    chain = two_carriers(tmp_path)[0]

    def is_incoming():
        references = read_routing(chain.carrier, read_platform(chain.carrier)).references
        return route_with(references, "beta", "", '{"trunk": "beta 1"}').source == FROM_PARTNER

    finish(chain, "beta", [parse_trunk("trunk=beta *")], tmp_path / "offline.pem", "ledgerctl join")
    warning = capsys.readouterr().err
    assert "treated as outgoing unless the CDR marks them as incoming, so you pay beta" in warning
    assert run("trunks add beta 'trunk=beta *'", chain.carrier.path).stderr == warning
    assert not is_incoming()
    advice, alternative = run(warning.partition("ledgerctl ")[2], chain.carrier.path).stderr.splitlines()
    assert advice.startswith("Earlier calls stay with beta")
    assert alternative.endswith("ledgerctl trunks keep")
    assert is_incoming()
