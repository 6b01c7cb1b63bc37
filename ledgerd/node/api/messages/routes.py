"""Routes for what members have sent to each other or reported on the chain."""

from typing import Final

from ledgerd.base.http.routes import Parameter, Route
from ledgerd.node.api.messages import messages_and_disputes
from ledgerd.node.api.parameters import MEMBER_FILTER, Number, count_parameter

_MESSAGE_FILTERS: Final = (
    MEMBER_FILTER,
    Parameter("from", Number, "The block height to start from."),
    count_parameter(messages_and_disputes.COUNT_MAX),
)
_WHOLE_BLOCKS: Final = "Pages always end at a block boundary, so a page may contain more than `count` results."

ROUTES: Final = (
    Route(
        "GET",
        "/v1/erasures",
        messages_and_disputes.get_erasures,
        "getErasures",
        "List reports of erased private fields",
        _WHOLE_BLOCKS,
        parameters=[
            MEMBER_FILTER,
            Parameter("before", Number, "Only reports below this height."),
            count_parameter(messages_and_disputes.COUNT_MAX),
        ],
        errors=[503],
    ),
    Route(
        "GET",
        "/v1/letters",
        messages_and_disputes.get_encrypted_messages,
        "getLetters",
        "List encrypted messages between members",
        _WHOLE_BLOCKS,
        parameters=_MESSAGE_FILTERS,
        errors=[503],
    ),
    Route(
        "GET",
        "/v1/disputes",
        messages_and_disputes.get_disputes,
        "getDisputes",
        "List the steps taken in disputes between members",
        _WHOLE_BLOCKS,
        parameters=_MESSAGE_FILTERS,
        errors=[503],
    ),
)
