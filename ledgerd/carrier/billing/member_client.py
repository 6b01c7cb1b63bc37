"""What any account needs of its chain: the node, the member's keys, and the settlement folder.

Source: docs/operate/settlement-service.md, "Keys".
"""

from http import HTTPStatus
from pathlib import Path
from urllib.parse import urlencode

import msgspec

from ledger.errors import LedgerError, config_errors
from ledgerd.carrier.billing.link_keys import LinkKeys
from ledgerd.carrier.installation.reconciliation import OpenItem, Reconciliation
from ledgerd.governance.governance import TransactionSubmitter
from ledgerd.remote import ApiFault


class MemberClient:
    """One member's access to a chain, through a node. Any thread can use it.

    Attributes:
        signer: sends requests to the node. It has the governance key if a command needs that.
        submit_signer: has the submit key, which signs records and statements.
        folder: the directory of the keys, the accounts and the database.
        is_standalone: whether the node is known not to be part of a carrier's service.
    """

    def __init__(
        self, signer: TransactionSubmitter, submit_signer: TransactionSubmitter, folder: Path, member_secret: bytes
    ) -> None:
        """Creates the folder if necessary. Raises ConfigError."""
        create_folder(folder)
        self.signer = signer
        self.submit_signer = submit_signer
        self.folder = folder
        self.key_store = LinkKeys(folder, member_secret)
        self.is_standalone = False

    @property
    def member_id(self) -> str:
        """The name of this member."""
        return self.signer.member_id

    def read_final_height(self) -> int:
        """Return the height of the node's last final block. Raises ApiFault."""
        height: int = self.signer.get("/v1/head")["final"]["height"]
        return height

    def find_damage(self, partner: str) -> LedgerError | None:  # noqa: ARG002
        """Return why the files of an account cannot be read; None if they can, or if the chain has its steps."""
        return None

    def read_open_items(self, partner: str, span_ms: tuple[int, int] | None = None) -> list[OpenItem]:
        """Ask the carrier's service for the calls that may be a partner's, but are not in its account.

        span_ms: from when, and until before when, they were set up; None: at any time. Raises ApiFault.
        """
        reconciliation = self.read_reconciliation(partner, span_ms)
        return [] if reconciliation is None else reconciliation.items

    def read_reconciliation(self, partner: str, span_ms: tuple[int, int] | None) -> Reconciliation | None:
        """Return the whole response for ``read_open_items``; None without a carrier's service. Raises ApiFault."""
        if self.is_standalone:
            return None
        query = {"partner": partner} | ({} if span_ms is None else {"from_ms": span_ms[0], "until_ms": span_ms[1]})
        try:
            return msgspec.convert(self.signer.get(f"/v1/reconciliation?{urlencode(query)}"), Reconciliation)
        except ApiFault as error:
            if error.status != HTTPStatus.NOT_FOUND:
                raise
        self.is_standalone = True
        return None


def create_folder(folder: Path) -> None:
    """Create a private directory unless it exists. Raises ConfigError."""
    with config_errors("cannot use the directory", str(folder)):
        folder.mkdir(mode=0o700, parents=True, exist_ok=True)
