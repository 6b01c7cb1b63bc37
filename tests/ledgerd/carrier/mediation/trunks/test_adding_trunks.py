"""A new trunk is inserted into ``trunks.toml``, without the slow rewriting of all others."""

from unittest.mock import Mock

from ledgerd.carrier.mediation.trunks.trunks_file import declare_trunk, read_declared_trunks, read_trunks, write_trunks
from ledgerd.cdr.trunks.assigned import Trunk
from ledgerd.cdr.trunks.declarations import TrunkDeclaration
from tests.kits.carrier_kit import make_carrier

ASSIGNED = "[partners.beta]\naddress  =  ['192.0.2.1'] # London\n"
DECLARED = "\n# Suppliers\n[trunks.out]\npartner = 'beta'\ndirection = 'outgoing'\naddress = '192.0.2.2' # Paris"


def test_new_trunks_follow_the_others_of_their_kind(tmp_path, monkeypatch):
    carrier, assigned = make_carrier(tmp_path, "alpha"), [Trunk("address", "192.0.2.3")]
    carrier.trunks.write_text(ASSIGNED + DECLARED)
    monkeypatch.setattr("tomlkit.parse", parse := Mock())
    trunk = TrunkDeclaration(partner="gamma", direction="incoming", address=["192.0.2.4"], fields={"trunk": "g"})
    declare_trunk(carrier, "in", trunk)
    write_trunks(carrier, "gamma", assigned)
    assert (read_declared_trunks(carrier)["in"], read_trunks(carrier)["gamma"]) == (trunk, assigned)
    places = list(map(carrier.trunks.read_text().index, (ASSIGNED, "[partners.gamma]", DECLARED, "[trunks.in]")))
    assert (places, parse.called) == (sorted(places), False)
