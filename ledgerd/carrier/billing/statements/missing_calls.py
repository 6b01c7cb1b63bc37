"""The obstacles for calls that may belong on a statement, but have not reached the account.

Source: docs/settle/balances.md, "What stops a signature".
"""

from collections.abc import Iterator, Sequence
from typing import Final

from ledgerd.carrier.billing.finding_kinds import KINDS, Trait, has_trait
from ledgerd.carrier.billing.postings.views import Obstacle
from ledgerd.carrier.installation.reconciliation import OpenItem, describe_worth

_MAY_BE_WRONG: Final = "Continue although some calls may be billed wrongly"


def find_missing_calls(items: Sequence[OpenItem]) -> Iterator[Obstacle]:
    """Yield an obstacle for each item. Calls that are on their way must arrive; the others are accepted together."""
    missing = [item for item in items if item.size.calls > 0]
    total = sum(item.size.calls for item in missing if not has_trait(item.kind, Trait.ARRIVES_BY_ITSELF))
    for item in missing:
        worth = describe_worth(item)
        if item.percent_done is not None:
            yield Obstacle("waiting", f"the closing waits for {item.text}", item.remedy, percent_done=item.percent_done)
        elif has_trait(item.kind, Trait.ARRIVES_BY_ITSELF):
            yield Obstacle("waiting", f"{item.text}, {worth}", item.remedy)
        else:
            row = KINDS[item.kind]
            verb = "be wrong by" if row.otherwise else "lack"
            text = f"this statement may {verb} {item.text}, {worth}"
            yield Obstacle(
                code="missing",
                text=text,
                hint=f"{item.remedy}, or continue {row.otherwise or 'without them'}",
                accept="missing",
                value=str(total),
                kind=item.kind,
                command=item.command,
                override_label=row.override_label or (_MAY_BE_WRONG if row.otherwise else ""),
                fix=item.fix,
            )
