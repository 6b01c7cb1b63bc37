"""A carrier that has worked on since its backup, and an operator who repairs copies of its directory."""

import shutil
import time
from contextlib import contextmanager
from datetime import timedelta
from decimal import Decimal

from tests.integration.legs.kit import CENTS_A_MINUTE, DAY, Carrier, amounts_of, deck, make_calls
from tests.integration.service.whole_way_kit import until
from tests.virtual.machine import virtual_machine

OWN = "chains/alpha-own"
CALLS = make_calls(30)
ERASED = CALLS[12]
EVE = DAY - timedelta(1)
EVE_CALLS = [call._replace(serial=call.serial + 100, setup_s=call.setup_s - 86_400) for call in CALLS[:3]]
RATES = CENTS_A_MINUTE | {"beta": {"44": 7, "447": 20}}
OAK_ADDRESS = "198.51.100.9"
OAK_CALL = CALLS[0]._replace(serial=200, setup_s=CALLS[-1].setup_s + 900, talk_s=600)
"""A call from oak at 5 cents a minute, which gamma carries."""
PAID = Decimal("0.10")
AMOUNTS = amounts_of(CALLS, RATES) | {"gamma": amounts_of([*CALLS, OAK_CALL])["gamma"], "oak": Decimal("0.50")}


class Operator(Carrier):
    """Since the backup, there have been calls, a closing, a payment, an erasure, a deck and the new partner oak."""

    def work_until_damage(self):
        self.folder = self.carrier.path.parent
        self.start()
        self.add_partners()
        self.deliver([*EVE_CALLS, *CALLS[:10]], "live")
        self.command("backup", self.folder / "carrier.backup", "--no-chain")
        self.deliver(CALLS[10:20], "live")
        self.repeat_everything()
        self.wait_until_idle()
        self.stop()
        self.run("restore", self.folder / "carrier.backup", self.folder / "restored")
        shutil.copytree(self.carrier.path, self.folder / "latest")
        self.stopped_s = time.time()

    def repeat_everything(self):
        self.close(EVE, "beta")
        self.record_payment()
        self.erase()
        self.upload_deck()
        self.add_oak()

    def close(self, day, partner, **accepted):
        account = f"/chains/{partner}-own/v1/settlement"
        self.request("POST", f"{account}/balances", {"partner": partner, "period": str(day), "step": "send"} | accepted)
        (payment,) = self.request("GET", f"{account}/statements/{partner}/{day}")["payments"]
        return Decimal(payment["amount"])

    def record_payment(self):
        payment = {"partner": "beta", "period": str(EVE), "date": str(DAY), "reference": "1", "amount": str(PAID)}
        until(lambda: self.request("GET", "/v1/payments")["periods"])
        self.request("POST", "/v1/payments", payment)

    def erase(self):
        self.command("erase", ERASED.called, "--reason", "letter")

    def upload_deck(self):
        self.request("POST", "/v1/partners/beta/rates", {"prices": deck(RATES["beta"]), "first_day": str(DAY)})

    def add_oak(self):
        terms = {"first_day": str(DAY), "cycle": "day"}
        body = {"partner": "oak", "prices": deck({"44": 5}), "trunks": [OAK_ADDRESS], "terms": terms}
        self.request("POST", "/v1/partners", body)

    @contextmanager
    def stopped_copy(self):
        """Put the latest state in the carrier's directory, and continue its time."""
        shutil.rmtree(self.carrier.path)
        shutil.copytree(self.folder / "latest", self.carrier.path)
        with virtual_machine() as self.machine:
            self.machine.clock.jump(max(self.stopped_s - time.time(), 0) + 5)
            try:
                yield self
            finally:
                self.stop()

    def truncate(self, pattern):
        (file,) = self.carrier.path.glob(pattern)
        file.write_bytes(file.read_bytes()[: file.stat().st_size // 2])

    def copy_from_backup(self, *patterns):
        restored = self.folder / "restored"
        self.stop()
        for (source,) in map(restored.glob, patterns):
            target = self.carrier.path / source.relative_to(restored)
            if source.is_dir():
                shutil.rmtree(target)
            (shutil.copytree if source.is_dir() else shutil.copy)(source, target)

    def advice(self):
        return " ".join(self.run("doctor", "--quiet").split())

    def fill_gap(self):
        """Go on with live calls, and import an export of the whole day."""
        self.post_cdrs([*(call.cdr() for call in CALLS[20:25]), OAK_CALL.cdr() | {"src_ip": OAK_ADDRESS}])
        self.deliver(CALLS, "export")
        self.command("resent")

    def check_amounts(self, close=None):
        (period,) = until(lambda: self.request("GET", "/v1/payments")["periods"])
        assert Decimal(period["outstanding"]) == amounts_of(EVE_CALLS)["beta"] - PAID
        assert {partner: (close or self.close)(DAY, partner) for partner in AMOUNTS} == AMOUNTS
        assert "remainder" not in self.outcomes()
        # Confirmed books pass the audit once a checkpoint has them.
        self.advance(10)
        self.audit()


def prepare_operator(folder):
    with virtual_machine() as machine:
        operator = Operator(folder, "alpha", machine)
        try:
            operator.work_until_damage()
        finally:
            operator.stop()
    return operator
