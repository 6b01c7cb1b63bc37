"""Follows the final records over lost connections, restarts and changes of node: each arrives once, and in order.

Source: docs/develop/api.md, "Follow the records".
"""

from typing import Any, Final
from urllib.parse import urlencode

import msgspec

from ledgerd.client.errors import Busy, NoAnswer, WrongArgument
from ledgerd.client.found_records import FollowedRecord
from ledgerd.client.node_requests import Answer, Request, Steps, Wait, parse_success, problem_of
from ledgerd.client.nodes import Nodes

PATH: Final = "/v1/records/follow"
WAIT_S_MAX: Final = 20
PAUSE_S: Final = 1.0
BLOCK_MARK: Final = "."
"""Joins the API's cursor and block, so that a program stores both in one value."""


class _Page(msgspec.Struct):
    records: list[dict[str, Any]]
    cursor: str
    block: str = ""


class RecordStream:
    """Requests one page after the other."""

    def __init__(self, nodes: Nodes, after: str | int | None, timeout_s: float) -> None:
        """timeout_s: the client's limit for an answer. Raises WrongArgument."""
        if not isinstance(after, str | int | None):
            raise WrongArgument("invalid cursor", where="after", expected="a record's cursor", actual=after)
        self._nodes = nodes
        self._cursor, _, self._block = str(after or 0).partition(BLOCK_MARK)
        self._wait_s = min(int(timeout_s / 2), WAIT_S_MAX)
        self._has_begun = False

    def next_page(self) -> Steps[list[FollowedRecord]]:
        """Return the next records, possibly none. Raises NodeError; after the first answer, only for a lasting one."""
        # The first answer comes at once, and turns "now" into a cursor that survives a lost connection.
        wait_s = self._wait_s if self._has_begun else 0
        path = f"{PATH}?{urlencode({'after': self._cursor, 'wait_s': wait_s})}"
        with_block = f"{path}&{urlencode({'block': self._block})}" if self._block else path
        try:
            answer = yield from self._nodes.ask(Request(with_block), is_lacking=_lacks_blocks)
            if self._block and _is_block_unknown(answer):
                answer = yield from self._nodes.ask(Request(path), is_lacking=_lacks_blocks)
        except (NoAnswer, Busy) as fault:
            if not self._has_begun:
                raise
            self._nodes.log_retry(fault)
            yield Wait(PAUSE_S)
            return []
        page = parse_success(_Page, answer, PATH)
        if page.cursor == self._cursor and self._has_begun:
            # This node may be cut off from its peers.
            self._nodes.prefer_next()
            if not wait_s:
                yield Wait(PAUSE_S)
        self._has_begun = True
        if page.block or page.cursor != self._cursor:
            self._block = page.block
        self._cursor = page.cursor
        for record in page.records:
            if block := record.pop("block", ""):
                record["cursor"] += BLOCK_MARK + block
        return list(map(FollowedRecord, page.records))


def _is_block_unknown(answer: Answer) -> bool:
    """Return whether a node has refused the parameter itself, as those of release 1.9 do."""
    problem = (problem_of(answer.body) or {}) if answer.status == 400 else {}
    return problem.get("field") == "block" and "unknown" in str(problem.get("detail"))


def _lacks_blocks(answer: Answer) -> bool:
    return answer.status == 404 and (problem_of(answer.body) or {}).get("field") == "after"
