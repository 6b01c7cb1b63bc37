"""Selects the node for each request, and retries requests.

The node that answered last is asked first, then the others. If all are silent or busy, they are asked again after a
pause, until the time limit.
"""

import logging
import random
import re
from collections.abc import Callable, Sequence
from typing import Final
from urllib.parse import urlsplit

import msgspec

from ledgerd.client.connection_errors import NOT_TRUSTED
from ledgerd.client.errors import Busy, NoAnswer, NodeError, WrongArgument
from ledgerd.client.node_requests import (
    AddressedRequest,
    Answer,
    Request,
    Steps,
    Wait,
    is_temporary,
    parse_success,
    response_error,
)

FIRST_PAUSE_S: Final = 0.2
PAUSE_S_MAX: Final = 10.0
RETRY_AFTER_S_MAX: Final = 3_600.0
_BASE_PATH: Final = re.compile(r"(/chains/[a-z0-9][a-z0-9._-]*(/agent)?)?")
"""A node of its own has its API at the root; a carrier's service has one below the name of each chain."""

log = logging.getLogger("ledgerd")


class _Status(msgspec.Struct):
    chain_id: str
    member_id: str | None


class Nodes:
    """The nodes of a client, which prefers the node that answered last.

    Attributes:
        urls: their base addresses.
        retry_s: how long a request is repeated.
    """

    def __init__(self, urls: Sequence[str], *, retry_s: float, now_s: Callable[[], float]) -> None:
        """Check the addresses. Raises WrongArgument."""
        self.urls = tuple(dict.fromkeys(base_url(url) for url in urls))
        if not self.urls:
            raise WrongArgument(
                "at least one node URL is required", where="url", expected="http://HOST:PORT or a list of URLs"
            )
        self.retry_s = retry_s
        self._now_s = now_s
        self._preferred = self._preferred_own = self.urls[0]
        self._is_retry_logged = False
        self._members: dict[str, tuple[str, str | None]] = {}
        """Chain id and member (carrier) of each node, by the node's address."""
        self._own_member: tuple[str, str | None] | None = None
        """Chain id and member of the node that accepted this client's records; None before."""

    @property
    def preferred_url(self) -> str:
        """Return the address of the node that is asked first."""
        return self._preferred

    def ask(
        self,
        request: Request,
        *,
        is_own: bool = False,
        is_behind: Callable[[Answer], bool] = lambda _answer: False,
        is_lacking: Callable[[Answer], bool] = lambda _answer: False,
    ) -> Steps[Answer]:
        """Send a request to one node after the other until one gives a definite answer, which may be an error.

        is_own: ask only nodes of the carrier that has accepted this client's records. is_behind: returns whether an
        answer means that the node lacks recent blocks, so that another one is asked. is_lacking: the same for blocks
        that it will never have. Raises NodeError if all nodes have had temporary problems for ``retry_s``.
        """
        until_s = self._now_s() + self.retry_s
        usual_s = FIRST_PAUSE_S
        while True:
            fault: NodeError | None = None
            lasting: Answer | None = None
            wanted_s = 0.0
            is_passing = False
            for url in self._urls_in_order(is_own=is_own):
                try:
                    if is_own and not (yield from self._is_own(url)):
                        continue
                    answer: Answer = yield AddressedRequest(url, request)
                except (NoAnswer, Busy) as error:
                    fault = fault or error
                    # An untrusted certificate is no temporary problem.
                    is_passing = is_passing or not error.what.startswith(NOT_TRUSTED)
                    continue
                if is_temporary(answer) or is_behind(answer):
                    fault = response_error(answer.status, answer.body, url + request.path)
                    is_passing = True
                    wanted_s = max(wanted_s, _retry_after_s(answer.retry_after))
                elif answer.status >= 500 or is_lacking(answer) or (is_own and answer.status in {401, 403}):
                    # This node needs repair, or belongs to another carrier than the token: the next one may work.
                    lasting = lasting or answer
                else:
                    self._remember(url, is_own=is_own)
                    return answer
            if fault is None:
                assert lasting is not None
                return lasting
            # The random part prevents that all clients return at the same time.
            pause_s = wanted_s or usual_s * random.uniform(0.5, 1.0)  # noqa: S311 - not a secret
            usual_s = min(2 * usual_s, PAUSE_S_MAX)
            if not is_passing or self._now_s() + pause_s > until_s:
                raise fault
            self.log_retry(fault)
            yield Wait(pause_s)

    def prefer_next(self) -> None:
        """Begin the next request with another node, if there is one."""
        self._preferred = self.urls[(self.urls.index(self._preferred) + 1) % len(self.urls)]

    def log_retry(self, fault: NodeError) -> None:
        """Log that the client repeats a request, but only once until a node answers."""
        if not self._is_retry_logged:
            log.warning("trying again: %s", fault)
        self._is_retry_logged = True

    def _urls_in_order(self, *, is_own: bool) -> list[str]:
        at = self.urls.index(self._preferred_own if is_own else self._preferred)
        return [*self.urls[at:], *self.urls[:at]]

    def _remember(self, url: str, *, is_own: bool) -> None:
        """Prefer this node for the next request."""
        self._is_retry_logged = False
        if is_own:
            self._preferred_own = url
            self._own_member = self._members.get(url)
        else:
            self._preferred = url

    def _is_own(self, url: str) -> Steps[bool]:
        """Return whether a node belongs to the carrier that has accepted this client's records; True if none has yet.

        The ledger counts a call once for each carrier, so records sent to nodes of two carriers would count twice.
        """
        if len(self.urls) == 1:
            return True
        if url not in self._members:
            status = parse_success(_Status, (yield AddressedRequest(url, Request("/v1/status"))), "/v1/status")
            self._members[url] = status.chain_id, status.member_id
        return self._own_member in {None, self._members[url]}


def base_url(url: str) -> str:
    """Return an address without the final slash. Raises WrongArgument."""
    text = url.rstrip("/") if isinstance(url, str) else ""
    try:
        parts = urlsplit(text)
        is_good = parts.scheme in {"http", "https"} and bool(parts.hostname) and parts.port != 0
        is_good = is_good and _BASE_PATH.fullmatch(parts.path) is not None
    except ValueError:
        is_good = False
    if not is_good or parts.query or parts.fragment or parts.username is not None:
        raise WrongArgument("invalid API URL", where="url", expected="http://HOST:PORT", actual=url)
    return text


def _retry_after_s(retry_after: str) -> float:
    """Return the seconds in a Retry-After header; 0 if there are none."""
    is_number = retry_after.isascii() and retry_after.isdigit() and len(retry_after) < 9
    return min(float(retry_after), RETRY_AFTER_S_MAX) if is_number else 0.0
