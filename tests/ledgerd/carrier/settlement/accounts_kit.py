"""Alpha's account with beta in either log, without sockets. Each carrier charges one cent a second."""

from decimal import Decimal

from typer.testing import CliRunner

from ledgerd.base.runtime.keyfile import read_secret
from ledgerd.carrier.billing.corrections.corrections import RecordChange, send_corrections
from ledgerd.carrier.billing.statements.statements import Approval, send_statement
from ledgerd.carrier.settlement.statements.approval import agree_to_statement
from ledgerd.cli import ledgerctl
from tests.kits.carrier_kit import make_carrier
from tests.ledgerd.carrier.settlement.carriers_kit import FIRST_DAY, Carrier, Carriers, at, deck


def days_of(first, last=0):
    return FIRST_DAY + first - 1, FIRST_DAY + (last or first) - 1


class Account(Carriers):
    def __init__(self, folder):
        super().__init__(folder, at(1, 0))

    def sync(self):
        self.chain.heartbeat()
        super().sync()

    def bill(self, first, last=0, **accepted):
        """Sign the statement of some days of January, and return in cents what alpha pays."""
        self.chain.now_ms = max(self.chain.now_ms, at((last or first) + 2))
        self.sync()
        sent = send_statement(
            self.alpha.client, self.alpha.tables, "beta", days_of(first, last), Approval(actor="ann", **accepted)
        )
        self.sync()
        for partner in self.both[1:]:
            agree_to_statement(partner.client, partner.tables, "alpha", days_of(first, last))
        return Decimal(sum(each.amount if each.charged_by else -each.amount for each in sent.details.entries)) / 100

    def correct(self, day, records, seconds):
        self.sync()
        for carrier, record in zip(self.both, records, strict=True):
            changes = [RecordChange(record, seconds=seconds)]
            send_corrections(
                carrier.client,
                carrier.tables,
                carrier.partner,
                days_of(day),
                changes,
                kind="correct",
                reason="timer",
                actor="bob",
            )
            self.sync()


class OnChain(Account):
    def __init__(self, folder):
        super().__init__(folder)
        self.start(deck("0.60"))


class InBooks(Account):
    def __init__(self, folder):
        super().__init__(folder / "unused")
        for carrier in self.both:
            carrier.tables.close()
        self.home, self.deck = make_carrier(folder, "alpha"), folder / "deck.csv"
        self.deck.write_text("prefix,destination,rate,increment,currency\n44,UK,0.60,1/1,EUR\n")
        self.add_partner("beta")
        chain = self.home.own_chain
        self.alpha = Carrier("alpha", self.chain, chain.settlement, read_secret(chain.member_secret))
        self.both = [self.alpha]
        self.alpha.restart_agent()

    def add_partner(self, name):
        self.command("partner", "add", name, "--prices", self.deck, "--their-prices", self.deck, "--from", "2026-12-31")

    def command(self, *words):
        result = CliRunner().invoke(
            ledgerctl.app, [*map(str, words), "--home", str(self.home.path)], catch_exceptions=False
        )
        assert result.exit_code == 0, result.output
        return result.output
