"""Path and query parameters that several groups of routes share."""

from typing import Final

from ledgerd.base.http.routes import Parameter, between, text
from ledgerd.base.schemas.types import Id, matching
from ledgerd.node.api.query_parameters import NUMBER_MAX

Number = between(0, NUMBER_MAX)
TX_ID: Final = Parameter("tx_id", Id, "The transaction id.")
INDEX: Final = Parameter("index", between(0, 999), "Position of the record in the transaction.", example=0)
BLOCK: Final = Parameter(
    "block", text(matching("^([0-9]{1,19}|[0-9a-f]{64})$", "1")), "A height on the best chain (from 1), or a block id."
)
MEMBER_FILTER: Final = Parameter("member_id", str, "Only results for this member.")


def count_parameter(maximum: int, minimum: int = 1) -> Parameter:
    """Return the parameter ``count`` of a route that returns at most ``maximum`` results."""
    description = f"Maximum number of results. Larger values are treated as {maximum:,}."
    return Parameter("count", between(minimum, NUMBER_MAX), description, default=maximum)
