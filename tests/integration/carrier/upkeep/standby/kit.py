"""A carrier's service with a standby, which is updated when a test says so."""

import shutil

from typer.testing import CliRunner

from ledgerd.carrier.installation.directory import Carrier
from ledgerd.carrier.upkeep.standby.follower import try_update
from ledgerd.cli import ledgerctl
from tests.integration.service.whole_way_kit import RefusedError, Service, until, until_equal


def ledgerctl_output(*words):
    result = CliRunner().invoke(ledgerctl.app, list(map(str, words)))
    if result.exit_code:
        raise RefusedError(f"{result.output} {result.exception}") from result.exception
    return result.output


class ServiceWithStandby(Service):
    def __init__(self, folder):
        super().__init__(folder, "alpha")
        self.standby, self.backup = folder / "standby", folder / "backup"

    def on_standby(self, *words):
        return ledgerctl_output(*words, "--home", self.standby)

    def invite(self):
        return self.command("standby", "invite").split()[-1]

    def update_standby(self):
        if self.standby.exists():
            until_equal(lambda: try_update(self.standby), "")
        else:
            code = self.invite()
            until(lambda: self.on_standby("standby", "join", code))

    def start(self):
        started = self.launch()
        if self.standby.exists():
            self.update_standby()
        until(started.done)
        started.result()

    def promote(self, *options):
        """Promote the standby, and continue with its directory in place of the primary's."""
        until(lambda: self.on_standby("standby", "promote", *options))
        self.continue_on_standby()

    def continue_on_standby(self):
        self.stop()
        shutil.rmtree(self.carrier.path)
        self.standby.rename(self.carrier.path)
        self.carrier = Carrier.open(self.carrier.path)
        self.start()

    def restore_backup(self):
        self.stop()
        shutil.rmtree(self.carrier.path)
        return ledgerctl_output("restore", self.backup, self.carrier.path)
