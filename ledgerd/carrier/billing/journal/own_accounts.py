"""The accounts in a settlement folder that are based on our records alone.

Source: docs/operate/settlement-service.md, "What is stored".
"""

from pathlib import Path
from threading import Lock

from ledger.errors import ConfigError, StoreError
from ledger.texts import Setting
from ledgerd.base.runtime.spelling import suggest_name
from ledgerd.carrier.billing.journal.own_journal import OwnJournal
from ledgerd.carrier.billing.journal.own_schedule import OwnSchedule
from ledgerd.carrier.installation.own_chains import account_folders, account_names


class OwnAccount:
    """The journal and the rates of one partner. Any thread can use it."""

    def __init__(self, folder: Path, member_secret: bytes, own: str, partner: str) -> None:
        self.journal = OwnJournal(folder, member_secret)
        self.schedule = OwnSchedule(self.journal, own, partner)
        self.own = own
        self.partner = partner

    def verify(self) -> None:
        """Raise StoreError unless the steps and the rates are those that were entered. This changes no file."""
        self.journal.verify()
        self.journal.read_entry(1)
        if self.journal.has_schedule:
            self.schedule.read()

    @property
    def revision(self) -> int:
        """The number of steps; 0 while the journal cannot be read."""
        try:
            return len(self.journal.entries())
        except StoreError:
            return 0


class OwnAccounts:
    """Finds accounts, also those that another process has added. Any thread can use it."""

    def __init__(self, settlement: Path, member_secret: bytes, own: str) -> None:
        self._settlement = settlement
        self._secret = member_secret
        self._own = own
        self._accounts: dict[str, OwnAccount] = {}
        self._lock = Lock()

    def read(self) -> dict[str, OwnAccount]:
        """Return all accounts, by partner. Raises StoreError."""
        with self._lock:
            if account_names(self._settlement) != list(self._accounts):
                self._accounts = {
                    partner: self._accounts.get(partner) or OwnAccount(folder, self._secret, self._own, partner)
                    for partner, folder in account_folders(self._settlement).items()
                }
            return self._accounts

    def find(self, partner: str) -> OwnAccount | None:
        """Return a partner's account; None if it has none. Raises StoreError."""
        return self._accounts.get(partner) or self.read().get(partner)

    def of(self, partner: str) -> OwnAccount:
        """Return a partner's account. Raises ConfigError if it has none."""
        if (account := self.find(partner)) is None:
            where = Setting("partner", option="MEMBER")
            expected = suggest_name(partner, list(self._accounts))
            raise ConfigError("no such partner", where=where, expected=expected, actual=partner)
        return account

    def revisions(self) -> dict[str, int]:
        """Return the ``revision`` of each account. Raises StoreError."""
        return {partner: account.revision for partner, account in self.read().items()}

    def find_damage(self, partner: str) -> StoreError | None:
        """Return why the journal or the rates of an account cannot be read; None if they can."""
        try:
            if (account := self.find(partner)) is not None:
                account.schedule.read()
                account.schedule.count_stored()
        except StoreError as error:
            return error
        return None
