"""Makes calls match the name that a spreadsheet of partners has for a trunk, if that is the switch's name for it.

Source: docs/reference/accounts.md, "The partner spreadsheet".
"""

from collections.abc import Sequence

from msgspec.structs import replace

from ledger.errors import ConfigError
from ledger.texts import Setting
from ledgerd.cdr.platforms.leg_direction import INCOMING, OUTGOING
from ledgerd.cdr.trunks.declarations import ADDRESS_FIELD, TrunkDeclaration
from ledgerd.cdr.trunks.trunk_lists import SeenTrunk


def trunks_by_name(trunk: TrunkDeclaration, name: str, seen: Sequence[SeenTrunk]) -> list[TrunkDeclaration]:
    """Return the trunks of a row: its own if it has a condition, and one for each side at which calls have its name."""
    has_condition = bool(trunk.address or trunk.tech_prefix)
    trunks = [trunk] if has_condition or not name else []
    for side in (trunk.direction,) if trunk.direction else (INCOMING, OUTGOING):
        named = (each for each in seen if each.value.casefold() == name.casefold() and each.field != ADDRESS_FIELD)
        # A field that does not say which side it describes would put the partner at both.
        fitting = [each for each in named if each.direction == side or (trunk.direction and not each.direction)]
        if name and fitting:
            trunks.append(
                replace(trunk, direction=side, address=[], port=0, fields={fitting[0].field: fitting[0].value})
            )
        elif name and not has_condition:
            _refuse_unknown_side(name, seen)
            trunks.append(replace(trunk, direction=side, fields={f"{side}_trunk": name}))
    return trunks


def _refuse_unknown_side(name: str, seen: Sequence[SeenTrunk]) -> None:
    if field := next((each.field for each in seen if each.value == name and not each.direction), ""):
        what = f"calls have this trunk in the field {field}, which does not show their direction"
        raise ConfigError(what, where=Setting("direction"), expected="customer or supplier")
