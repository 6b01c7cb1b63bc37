"""The trunks that users assign in the browser, for an agent that runs on its own.

They are stored encrypted in the vault, and apply in addition to the tables ``[partners.NAME]`` of the configuration.

Source: docs/settle/partners.md, "Assign trunks".
"""

import asyncio
from collections import Counter
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

import msgspec

from ledger.errors import FieldError, LedgerError
from ledgerd.agent.agent import Agent
from ledgerd.base.runtime.logs import get_log
from ledgerd.cdr.trunks.assigned import Trunk, table_of, trunks_in, trunks_of_cdr
from ledgerd.cdr.trunks.trunk_lists import Assignment, TrunkList, list_seen_trunks
from ledgerd.records.partners.partner_references import PartnerReferences, parse_all_trunks, parse_partners
from ledgerd.records.vault.recent_calls import read_recent_calls
from ledgerd.records.vault.reference_secrets import read_reference_secrets
from ledgerd.records.vault.vault import Vault

LINKS_POLL_INTERVAL_S: Final = 2.0

_TABLE: Final = "assigned_trunks"
_Trunks = dict[str, list[Trunk]]


class TrunkAssignments:
    """Stores assignments, and applies them to a running agent."""

    def __init__(
        self, agent: Agent, member_id: str, configured: Mapping[str, Mapping[str, Any]], links: Path | None
    ) -> None:
        """configured: the tables ``[partners.NAME]``. links: the file of partner-reference keys. Raises StoreError."""
        self._agent = agent
        self._member_id = member_id
        self._links = links
        self._configured = {partner: trunks_in(table) for partner, table in configured.items()}
        self._stored = read_assigned_trunks(agent.vault)
        self._lock = asyncio.Lock()

    def list_trunks(self) -> TrunkList:
        """Return the assigned trunks and those of recent calls, without their times. Blocks; raises StoreError."""
        assigned = self._with_configured(self._stored)
        recent = read_recent_calls(self._agent.vault)
        calls = Counter(trunk for call in recent for trunk in trunks_of_cdr(call.address, call.raw))
        tables = {partner: table_of(trunks) for partner, trunks in assigned.items()}
        return TrunkList(assigned, list_seen_trunks(calls, parse_all_trunks(self._member_id, tables, {}).matcher))

    async def assign(self, assignment: Assignment) -> None:
        """Replace a partner's trunks from the next call on. Raises LedgerError."""
        partner = assignment.partner
        if self._links is None:
            hint = "Ask your operator to give the agent the link keys for your agreements"
            raise FieldError("the agent is not set up for calls with partners", hint=hint)
        async with self._lock:
            trunks = [trunk for trunk in assignment.trunks if trunk not in self._configured.get(partner, ())]
            self._check(partner, trunks)
            stored = {name: own for name, own in {**self._stored, partner: trunks}.items() if own}
            await asyncio.to_thread(self._save, stored)
            self._stored = stored
            await self._apply()

    async def start(self) -> None:
        """Apply the stored assignments. Call this before the agent builds records. Raises LedgerError."""
        if self._stored:
            await self._apply()

    async def watch_links(self) -> None:
        """Take up the first agreement with each partner as soon as its keys are in the file, until cancelled.

        The keys of a later agreement need a restart, because both carriers have to switch at the same time.
        """
        problem = ""
        while self._links is not None:
            await asyncio.sleep(LINKS_POLL_INTERVAL_S)
            linking = self._agent.profile.linking
            if linking is None or {each.member_id for each in linking.partners} <= _partners_with_keys(linking):
                continue
            try:
                async with self._lock:
                    await self._apply()
            except LedgerError as error:
                if error.sentence() != problem:
                    problem = error.sentence()
                    get_log("ledger-agent").info("waiting for the keys of an agreement", error=problem)

    async def _apply(self) -> None:
        profile = self._agent.profile
        present = profile.linking or PartnerReferences((), ())
        links = present.links
        if self._links is not None:
            in_file = await asyncio.to_thread(read_reference_secrets, self._links, profile.record_key)
            links += tuple(link for link in in_file if link.member_id not in _partners_with_keys(present))
        assigned = self._with_configured(self._stored)
        tables = {partner: table_of(trunks) for partner, trunks in assigned.items() if partner != self._member_id}
        linking = PartnerReferences(parse_partners(tables), links, is_for_all=present.is_for_all)
        if linking != present:
            await self._agent.set_partner_references(linking)
            self._agent.detect_sensitive_calls(self._agent.profile.sensitive)

    def _check(self, partner: str, trunks: list[Trunk]) -> None:
        """Raise FieldError if a trunk is invalid or belongs to another partner."""
        try:
            parse_partners({partner: table_of(trunks)} if trunks else {})
        except LedgerError as error:
            raise FieldError.from_error(error, where="") from None
        wanted = {(trunk.field, trunk.value) for trunk in trunks}
        for other, theirs in self._with_configured(self._stored).items():
            for trunk in theirs:
                if other != partner and (trunk.field, trunk.value) in wanted:
                    raise FieldError(
                        f"{trunk.value} is already assigned to {other}", hint="Remove it from that partner first"
                    )

    def _with_configured(self, stored: _Trunks) -> _Trunks:
        return {
            partner: trunks_in(table_of([*self._configured.get(partner, ()), *stored.get(partner, ())]))
            for partner in self._configured | stored
        }

    def _save(self, stored: _Trunks) -> None:
        vault = self._agent.vault
        sealed = vault.encrypt_with_member_secret(msgspec.json.encode(stored), _TABLE.encode())
        with vault.transaction() as db:
            db.execute("CREATE TABLE IF NOT EXISTS assigned_trunks (id INTEGER PRIMARY KEY, trunks BLOB NOT NULL)")
            db.execute("INSERT OR REPLACE INTO assigned_trunks VALUES (1, ?)", (sealed,))


def read_assigned_trunks(vault: Vault) -> _Trunks:
    """Return the trunks that were assigned in the browser, by partner. Raises StoreError."""
    with vault.read_connection() as db:
        if db.execute("SELECT 1 FROM sqlite_master WHERE name = ?", (_TABLE,)).fetchone() is None:
            return {}
        (sealed,) = db.execute("SELECT trunks FROM assigned_trunks").fetchone()
    return msgspec.json.decode(vault.decrypt_with_member_secret(sealed, _TABLE.encode()), type=_Trunks)


def _partners_with_keys(linking: PartnerReferences) -> set[str]:
    return {link.member_id for link in linking.links}
