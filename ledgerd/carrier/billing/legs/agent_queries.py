"""Asks a member's agents for the called numbers of its calls with a partner, which are not on the chain.

Source: docs/connect/agent.md, "Call destinations".
"""

from collections.abc import Callable, Sequence
from itertools import batched
from struct import unpack_from
from typing import Any

import msgspec

from ledger.errors import LedgerError
from ledgerd.base.runtime.logs import get_log
from ledgerd.carrier.billing.legs.called_numbers import UNKNOWN_NUMBER, HashedCalledNumber
from ledgerd.carrier.billing.legs.partner_records import TOKEN_BYTES, RecordToMatch, short_token
from ledgerd.carrier.billing.terms.partner_terms import PartnerTerms
from ledgerd.rating.schedule.rates import INCOMING
from ledgerd.records.vault.call_destinations import (
    CALLS_MAX,
    CLOCK_OFFSET_MS_MAX,
    AllPartiesQuery,
    CallDestination,
    CallDestinations,
    CallParties,
    DestinationQuery,
    PartiesQuery,
)
from ledgerd.remote import ApiFault, Client

FindDestinations = Callable[[DestinationQuery], CallDestinations]


class AgentQueries:
    """Queries all agents of a member, because each agent knows only the calls that it recorded."""

    def __init__(
        self, agents: Sequence[Client], *, recognise: bool = False, local: FindDestinations | None = None
    ) -> None:
        """recognise: also ask whether the agents now recognise each call as one with the partner.

        local: answers in place of the only agent, if that runs in this process.
        """
        self.agents = agents
        self._recognise = recognise
        self._local = local

    def look_up_numbers(self, terms: PartnerTerms, records: Sequence[RecordToMatch]) -> list[HashedCalledNumber]:
        """Return the called numbers of some records, in their order; UNKNOWN_NUMBER if no agent has the call.

        records: their partner references must have been made with the keys of the same agreement.
        Raises LedgerError if an agent does not answer and the others do not have all calls.
        """
        found: list[HashedCalledNumber] = [UNKNOWN_NUMBER] * len(records)
        failure = None
        for agent in list(self.agents):
            left = [index for index, number in enumerate(found) if number is UNKNOWN_NUMBER]
            try:
                for indexes in batched(left, CALLS_MAX, strict=False):
                    query = _make_query(terms, [records[index] for index in indexes], recognise=self._recognise)
                    answer = self._find_destinations(agent, query)
                    for index, called in zip(indexes, answer.calls, strict=True):
                        if called is not None:
                            found[index] = _make_hashed_called_number(called)
            except LedgerError as error:
                # The other agents of a Kafka consumer group have taken over: ask them first from now on.
                failure = failure or error
                self.agents = [*(other for other in self.agents if other is not agent), agent]
        if failure is not None and any(number is UNKNOWN_NUMBER for number in found):
            raise failure
        return found

    def _find_destinations(self, agent: Client, query: DestinationQuery) -> CallDestinations:
        if self._local is not None:
            return self._local(query)
        return msgspec.convert(_query_agent(agent, query), CallDestinations)

    def look_up_parties(self, record_key: str) -> CallParties | None:
        """Return the numbers and Call-ID of one of our records; None if no agent has it. Raises LedgerError."""
        for agent in self.agents:
            if (parties := _request_parties(agent, "/v1/records/parties", PartiesQuery(record_key))) is not None:
                return msgspec.convert(parties, CallParties)
        return None

    def look_up_all_parties(self, partner: str, record_keys: list[str]) -> list[CallParties]:
        """Return the numbers and Call-IDs of our records with a partner, as far as agents have them.

        Raises LedgerError.
        """
        if not self.agents:
            raise LedgerError("cannot retrieve the numbers, because no agent is configured")
        calls = [CallParties(None, None, None)] * len(record_keys)
        for agent in self.agents:
            response = _request_parties(agent, "/v1/records/numbers", AllPartiesQuery(partner, record_keys))
            of_agent = msgspec.convert(response, list[CallParties | None])
            calls = [new or known for new, known in zip(of_agent, calls, strict=True)]
        return calls


def _make_query(terms: PartnerTerms, records: Sequence[RecordToMatch], *, recognise: bool = False) -> DestinationQuery:
    apart_ms = min(terms.clock_tolerance_ms, CLOCK_OFFSET_MS_MAX)
    return DestinationQuery(
        member_id=terms.partner,
        calls=[(record.record_key.hex(), record.start_ms) for record in records],
        digits=terms.digits,
        from_ms=-apart_ms,
        until_ms=apart_ms,
        agreement=records[0].key_number,
        recognise=recognise,
        is_exact=True,
        with_lrn=terms.schedule is not None,
        with_call=records[0].key_number not in {0, records[0].link_number},
        settled={
            record.record_key.hex(): "incoming" if record.settled_direction == INCOMING else "outgoing"
            for record in records
            if record.settled_direction
        },
    )


def _request_parties(agent: Client, path: str, query: PartiesQuery | AllPartiesQuery) -> Any:
    try:
        return agent.post(path, msgspec.json.encode(query), content_type="application/json")
    except ApiFault as error:
        get_log("ledger-settle").warning("settlement: reading calls failed", error=error.sentence())
        raise LedgerError("cannot retrieve the numbers from an agent", hint="Retry later") from None


def _query_agent(agent: Client, query: DestinationQuery) -> Any:
    """Send a query to an agent, and return its response. Raises LedgerError."""
    try:
        return agent.post("/v1/records/called", msgspec.json.encode(query), content_type="application/json")
    except ApiFault as error:
        if error.status == 0:
            what = "the agent is not responding"
            hint = "Start the agent; its calls are settled once it responds"
        elif error.status in {401, 403}:
            what = f"the agent rejected the token: {error.what}"
            hint = "Use a token with the private role"
        else:
            raise
        raise LedgerError(what, where=agent.url, hint=hint) from None


def _make_hashed_called_number(called: CallDestination) -> HashedCalledNumber:
    """Convert an agent's answer for one call."""
    data = bytes.fromhex(called.minutes)
    minutes = [token >> 1 for token in unpack_from(f">{len(data) // TOKEN_BYTES}Q", data)]
    number = short_token(bytes.fromhex(called.number)) if called.number else None
    return HashedCalledNumber(
        prefix=called.prefix,
        number=number,
        first_minute=called.first_minute,
        minutes=minutes,
        is_from_partner=called.source == "partner",
        trunk=called.trunk,
        is_recognised=called.is_recognised,
        is_to_partner=called.source == "own",
        is_unassigned=called.is_unassigned,
        trunk_direction=called.trunk_direction,
        shown_digits=called.shown,
        call_key=short_token(bytes.fromhex(called.call)) if called.call else None,
        announced_key=short_token(bytes.fromhex(called.announced)) if called.announced else None,
        is_elsewhere=called.is_elsewhere,
        is_erased=called.is_erased,
        block=called.block,
        product=called.product,
        post_dial_ms=called.post_dial_ms,
        is_failover=called.is_failover,
        lrn=called.lrn,
        call_id=called.call_id,
        mos_gain_milli=called.mos_gain_milli,
        is_lost=called.is_lost,
    )
