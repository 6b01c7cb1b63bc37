"""The settlement service's responses to pages, for a member that has sent no messages."""

from pathlib import Path
from types import SimpleNamespace

from ledgerd.carrier.billing.legs.agent_queries import AgentQueries
from ledgerd.carrier.service.account_api.page_service import PageService
from ledgerd.carrier.settlement.statements.shared_accounts import SharedAccounts
from tests.ledgerd.carrier.settlement.live_days import Carrier


class Alone(SharedAccounts):
    """The client of a member without agreements, disputes and statements."""

    member_id = "alfa"

    def __init__(self) -> None:
        self.signer = self

    def get(self, path: str) -> dict[str, object]:
        if path.startswith("/v1/records/"):
            return {"record_key": "ab" * 16}
        assert path == "/v1/members"
        return {"members": [{"member_id": "alfa"}, {"member_id": "bravo"}]}

    def list_terms(self, _partner: str) -> list[object]:
        return []

    def read_statements(self, _partner: str, _events: object) -> SimpleNamespace:
        return SimpleNamespace(agreed=[], periods=[])

    def partners(self) -> set[str]:
        return set()

    def agreement_with(self, _partner: str) -> None:
        return None


class Agent:
    """An agent that has erased the caller of every call."""

    def post(self, _path: str, _body: bytes, **_: str) -> dict[str, object]:
        return {"caller": None, "callee": "+33123456789", "call_id": "1@alfa.example"}


def pages_of(carrier: Carrier, folder: Path) -> PageService:
    """Return what answers for a carrier."""
    return PageService(carrier.tables, Alone(), folder, AgentQueries([Agent()]))
