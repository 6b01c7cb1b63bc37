"""The settings of the API, and the objects that its request handlers share."""

from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from aiohttp import web

from ledgerd.agent.spool_service import SpoolService
from ledgerd.audit.archive.storage import ArchiveStorage
from ledgerd.audit.proofs.final_block import ProofReader
from ledgerd.audit.transparency_log.signed_notes import LogKey, NoteKey
from ledgerd.base.http.access import Tokens
from ledgerd.base.runtime import clock
from ledgerd.base.runtime.keyfile import Token
from ledgerd.node.api.agent_link import AgentLink
from ledgerd.node.api.backend import Backend
from ledgerd.node.api.metrics import Metrics
from ledgerd.node.api.phone_proxy import PhoneProxy
from ledgerd.node.api.record_submitter import RecordStore, RecordSubmitter
from ledgerd.node.api.settlement_api import AskSettlement, SettlementApi
from ledgerd.node.api.vault_reader import VaultReader
from ledgerd.records.builder import CarrierProfile
from ledgerd.records.vault.vault import Vault


@dataclass(frozen=True, slots=True)
class ApiParts:
    """Settings and optional parts of the API, for ``make_app``.

    Attributes:
        tokens: API tokens; without any, nobody can submit data or see private fields.
        hosts: host names that requests to the API may use, besides those of this machine itself.
        vault: stores private fields. Without it, only signed transactions are accepted. Its owner closes it.
        profile: settings for building call records from CDRs; without it, no CDRs are accepted.
        has_agent: an agent is going to be connected, to write the records.
        has_partners: the agent adds the partner references of agreements to records, so that their calls are settled.
        restored_ms: when the node first ran after a restore; 0 once the lost CDRs have been resent.
        pairs_calls: the node is standalone, and has an agent to give its trunks to.
        links: the file with the keys of the member's agreements.
        is_open_to_anyone: reading needs no token, although the node is not for development.
        now_ms: returns the present time in milliseconds since 1970.
        log_key: signs checkpoints of final blocks; None: none are published.
        witnesses: keys of the witnesses whose cosignatures are accepted.
        has_records_table: if not, requests that need the table of final records are refused.
        records: directory for the table of final records; None: a temporary one.
        records_secret: the member's secret. It authenticates the table's catalogue and the tickets of users' calls.
        records_retention_ms: age at which the table's partitions are dropped; None: never.
        records_archive: where closed partitions are copied to.
        shortens_links: as in ``RecordTable``.
        has_own_accounts: the chain is a carrier's own.
        settlement: sends requests to the settlement service; None if there is no such service.
        load_settlement_api: imports the routes under ``/v1/settlement``, when they are first needed.
        phone: the SIP proxy for telephones in browsers; None if there is none.
    """

    tokens: Sequence[Token] = ()
    hosts: Collection[str] = ()
    vault: Vault | None = None
    profile: CarrierProfile | None = None
    has_agent: bool = False
    has_partners: bool = False
    restored_ms: int = 0
    pairs_calls: bool = False
    links: Path | None = None
    is_open_to_anyone: bool = False
    now_ms: Callable[[], int] = clock.now_ms
    log_key: LogKey | None = None
    witnesses: Sequence[NoteKey] = ()
    has_records_table: bool = True
    records: Path | None = None
    records_secret: bytes = field(default=b"", repr=False)
    records_retention_ms: int | None = None
    records_archive: ArchiveStorage | None = None
    shortens_links: bool = False
    has_own_accounts: bool = False
    settlement: AskSettlement | None = None
    load_settlement_api: Callable[[], SettlementApi] = SettlementApi
    phone: PhoneProxy | None = None


@dataclass(frozen=True, slots=True)
class Context:
    """The objects that request handlers share.

    Attributes:
        reader: makes the proofs that the API returns, such as that a block is final.
        agent_link: leads to the agent, which writes all records.
        vault_reader: None without a vault.
        ingest: stores submitted records; None without a vault.
    """

    node: Backend
    reader: ProofReader
    parts: ApiParts
    tokens: Tokens
    agent_link: AgentLink
    vault_reader: VaultReader | None
    ingest: RecordSubmitter | None
    metrics: Metrics

    @property
    def is_catching_up_after_restore(self) -> bool:
        """Whether the chain may have records of this node's member that neither its vault nor its store has."""
        return bool(self.parts.restored_ms) and not self.node.has_caught_up


CONTEXT: web.AppKey[Context] = web.AppKey("context", Context)
CDR_INTAKE: web.AppKey[Callable[[str], RecordStore]] = web.AppKey("cdr intake")
"""If the application has it, it returns for a ``VIEWED_PARTNER`` what takes posted CDRs in place of the node."""
ROUTER: web.AppKey[Callable[[], SpoolService]] = web.AppKey("router")
"""Comes with ``CDR_INTAKE``, and returns the owner of the spool behind it."""
VIEWED_PARTNER: Final = web.RequestKey("view", str)
"""If it is not empty, a request to the carrier's chain is only about the account with this partner."""
