"""The link keys of own accounts are deleted without asking their partners, who have none."""

from typer.testing import CliRunner

from ledgerd.cli import ledgerctl
from tests.integration.legs.kit import DAY, Carrier
from tests.integration.service.virtual_kit import virtual_carrier


def test_forget_asks_no_partner_of_an_own_account(tmp_path):
    with virtual_carrier(tmp_path, kind=Carrier) as alpha:
        alpha.add_partners()
        alpha.wait_until_idle()
        words, env = ["agreement", "forget", "--before", str(DAY)], {"LEDGERD_HOME": str(alpha.carrier.path)}
        result = CliRunner().invoke(ledgerctl.app, words, env=env)
    assert f"Deleted the link keys for days before {DAY}" in result.output, result.exception
    assert "do the same" not in result.output
