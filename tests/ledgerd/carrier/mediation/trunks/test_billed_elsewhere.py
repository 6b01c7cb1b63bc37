"""docs/operate/workers.md: at any time, a trunk is billed in exactly one service."""

import shlex

from ledgerd.carrier.mediation.trunks.trunks_file import read_declared_trunks
from tests.integration.documented_commands import blocks_of
from tests.integration.operations.snapshot_kit import ctl, succeed
from tests.kits.carrier_kit import make_carrier


def describe(carrier):
    trunks = read_declared_trunks(carrier).values()
    return [(trunk.partner, trunk.billed_elsewhere, trunk.since[:10], trunk.until[:10]) for trunk in trunks]


def test_the_manuals_commands_move_a_partner(tmp_path):
    for name in ("old", "new"):
        (tmp_path / name).mkdir()
    old, new = (make_carrier(tmp_path / name, "alpha") for name in ("old", "new"))
    blocks = [block for block in blocks_of("docs/operate/workers.md") if "ledgerctl trunks" in block.commands]
    for block, carrier in zip(blocks, (old, new, new, old), strict=True):
        succeed(*shlex.split(block.commands, comments=True)[1:], "--home", carrier.path)
    assert describe(old) == [("beta", False, "", "2027-03-01"), ("alpha", True, "2027-03-01", "")]
    assert describe(new) == [("alpha", True, "", "2027-03-01"), ("beta", False, "2027-03-01", "")]


def test_a_partners_trunk_cannot_be_billed_elsewhere(tmp_path):
    carrier = make_carrier(tmp_path, "alpha")
    refused = ctl("trunks", "add", "beta", "in", "--address", "192.0.2.1", "--billed-elsewhere", "--home", carrier.path)
    assert (refused.is_ok, "cannot be billed elsewhere" in refused.output, describe(carrier)) == (False, True, [])
