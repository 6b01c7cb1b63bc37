"""``ledgerctl statement``: the commands for the statement of a period, for both kinds of partner.

Source: docs/settle/balances.md, "Agree on a balance".
"""

from __future__ import annotations

from ledgerd.cli.carrier import partner
from ledgerd.cli.common.command_groups import copy_group
from ledgerd.cli.settle import balance

statement_app = copy_group(balance.app)
statement_app.command("export")(partner.statement)
