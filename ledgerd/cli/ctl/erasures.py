"""``ledgerctl erasures``: lists which private fields members say they have erased."""

from datetime import UTC, datetime
from typing import Annotated, Any
from urllib.parse import urlencode

import typer

from ledgerd.cli.common.options import NodeQueryOptions, escape_path_part, expand_option_classes
from ledgerd.cli.common.output import print_line, print_rows, warn_if_incomplete


@expand_option_classes
def erasures(
    node: NodeQueryOptions,
    member: Annotated[str | None, typer.Argument(help="Show only this member's erasures.")] = None,
    before: Annotated[int | None, typer.Option(min=1, help="Show only erasures in blocks below this height.")] = None,
) -> None:
    """Show which private fields members have erased: record counts, months and reasons.

    Lists 100 erasures at a time, newest first. Members report their own erasures, on chains of version 2 or later.
    """
    answer = node.get(erasures_path(member, before))
    rows = [row for found in answer["erasures"] for row in _erasure_rows(found)]
    if member and not rows:
        # This fails for an unknown member, so that a typing error does not look like "nothing was erased".
        node.client().get(f"/v1/members/{escape_path_part(member)}")
    print_rows(rows, empty="no erasures on the chain" + (f" for {member}" if member else ""))
    warn_if_incomplete(answer)
    if answer["is_more"]:
        print_line(f"\nFor more, use --before {answer['erasures'][-1]['height']}")


def erasures_path(member: str | None, before: int | None = None) -> str:
    """Return the path of the API request for the erasures that members report.

    member: only those of this member; None: of all. before: only those in blocks below this height.
    """
    asked = {name: value for name, value in (("member_id", member), ("before", before)) if value is not None}
    return "/v1/erasures" + (f"?{urlencode(asked)}" if asked else "")


def _erasure_rows(transaction: dict[str, Any]) -> list[dict[str, Any]]:
    return [
        {
            "member": transaction["member_id"],
            "erased on": f"{datetime.fromtimestamp(one['day_ms'] / 1000, UTC):%Y-%m-%d}",
            "rule": one["rule"],
            "call months": " to ".join(dict.fromkeys((one["first_month"], one["last_month"]))),
            "records": f"up to {one['records']:,}",
            "height": transaction["height"],
            "transaction": transaction["tx_id"],
        }
        for one in transaction["erased"]
    ]
