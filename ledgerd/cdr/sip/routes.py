"""Decides which INVITE transactions of a leg can be believed, and which of them was forwarded as which."""

from msgspec.structs import replace

from ledgerd.cdr.sip.calls import SIMULTANEOUS_MS
from ledgerd.cdr.sip.legs import Leg
from ledgerd.cdr.sip.messages import Endpoint
from ledgerd.cdr.sip.transactions import Transaction


class Routes:
    """The credible INVITE transactions of a leg, as trees that lead from callers to callees.

    Attributes:
        hops: the credible transactions, in order of time.
        stray_responses: the number of responses that did not come from where a request went.
        stray_tags: the To tags of stray 2xx responses that a proxy may have passed on.
        false_tags: the To tags that cannot be those of an answer: of failures, and of responses that the caller sent.
    """

    def __init__(self, leg: Leg) -> None:
        self.hops = [invite for invite in leg.invites if invite.has_request]
        self.stray_responses = 0
        self.stray_tags: set[str] = set()
        self.false_tags = {invite.failure.tag for invite in leg.invites if invite.failure}
        requested = len(self.hops)
        reinvite_cseqs = {dialog.reinvite_cseq for dialog in leg.dialogs}
        for invite in leg.invites:
            # A response that overtook its re-INVITE looked like one to an initial INVITE when it arrived.
            if not invite.has_request and invite.cseq not in reinvite_cseqs:
                self._judge(invite, leg, requested)
        self.hops.sort(key=lambda hop: (hop.time_ms, len(hop.via)))
        self._parents: dict[int, Transaction] = {}
        for hop in self.hops:
            parent = self._find_parent(hop)
            if parent is not None and not any(upstream is hop for upstream in self.path_to(parent)):
                self._parents[id(hop)] = parent

    def path_to(self, hop: Transaction) -> list[Transaction]:
        """Return the hops from the caller's INVITE to this one."""
        path = [hop]
        while (parent := self._parents.get(id(path[-1]))) is not None:
            path.append(parent)
        return path[::-1]

    def heads(self) -> list[Transaction]:
        """Return the INVITEs that are not forwarded copies of another."""
        return [hop for hop in self.hops if id(hop) not in self._parents]

    def below(self, head: Transaction) -> list[Transaction]:
        """Return the hops on which a caller's INVITE was forwarded."""
        return [hop for hop in self.hops if hop is not head and self.path_to(hop)[0] is head]

    def _judge(self, unrequested: Transaction, leg: Leg, requested: int) -> None:
        """Accept or reject responses for which no request was seen going to their sender."""
        for index, hop in enumerate(self.hops[:requested]):
            if hop.cseq == unrequested.cseq and hop.branch == unrequested.branch:
                if hop.to_server and unrequested.to_server and is_same_host(hop, unrequested.client):
                    # One of the carrier's servers responded from another of its addresses.
                    answers = hop.answers or unrequested.answers
                    self.hops[index] = replace(hop, failure=hop.failure or unrequested.failure, answers=answers)
                else:
                    self.stray_responses += unrequested.responses
                    if is_same_host(hop, unrequested.server):
                        self.false_tags.update(answer.tag for answer in unrequested.answers)
                return
        callers = [hop for hop in leg.invites if hop is not unrequested and not hop.from_server] or self.hops[:1]
        is_from_caller = any(
            is_same_host(hop, unrequested.server) and not _extends(hop, unrequested) for hop in callers
        )
        if not is_from_caller and (unrequested.to_server or unrequested.server.address in leg.contacted):
            # The copy of the INVITE was lost.
            self.hops.append(unrequested)
        else:
            self.stray_responses += unrequested.responses
            self.stray_tags.update(answer.tag for answer in unrequested.answers)

    def _find_parent(self, hop: Transaction) -> Transaction | None:
        """Return the INVITE of which this one is a forwarded copy."""
        parent = None
        if hop.from_server or any(other.server.address == hop.client.address for other in self.hops):
            for other in self.hops:
                if _extends(hop, other) and (parent is None or _nearness(hop, other) >= _nearness(hop, parent)):
                    parent = other
        if parent is None and hop.from_server:
            # A server that hides the topology removes the Via headers.
            feeders = [other for other in self.hops if other is not hop and _may_feed(other, hop)]
            parent = max(feeders, key=lambda other: (other.cseq == hop.cseq, other.time_ms), default=None)
        return parent


def is_same_host(hop: Transaction, endpoint: Endpoint) -> bool:
    """Return whether an endpoint is the client of a hop. If the hop stays on one address, the port decides."""
    return endpoint == hop.client or hop.client.address == endpoint.address != hop.server.address


def _extends(hop: Transaction, other: Transaction) -> bool:
    """Return whether a hop has the Via headers of another one, and more on top."""
    return len(hop.via) > len(other.via) and hop.via.endswith(other.via) and hop.cseq >= other.cseq


def _nearness(hop: Transaction, ancestor: Transaction) -> tuple[int, bool, int]:
    return len(ancestor.via), ancestor.server.address == hop.client.address, ancestor.cseq


def _may_feed(upstream: Transaction, hop: Transaction) -> bool:
    """Return whether a server was handling ``upstream`` when ``hop`` was sent."""
    # The clocks of two servers may differ, but an INVITE from outside always comes first.
    tolerance_ms = 0 if upstream.from_server else SIMULTANEOUS_MS
    return (
        upstream.to_server
        and upstream.time_ms - tolerance_ms <= hop.time_ms
        and (upstream.failure is None or hop.time_ms <= upstream.failure.time_ms)
        and not is_same_host(upstream, hop.client)
        and not _extends(upstream, hop)
    )
