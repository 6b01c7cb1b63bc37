"""Checks whether the caller, the callee or both have signed the call in a receipt.

Source: docs/audit/audit.md, "Receipts", and docs/spec/protocol.md, "Joint calls".
"""

from ledger.crypto import key_id_of
from ledger.errors import InvalidProof
from ledger.genesis import Genesis, Role
from ledger.readable_json import to_readable
from ledgerd.audit.receipts.receipt import ReceiptFacts
from ledgerd.client.errors import InvalidReceipt
from ledgerd.client.joint_call import check_joint_call, read_joint_call


def describe_signatures(verdict: ReceiptFacts, genesis: Genesis) -> list[str]:
    """Return two lines that say whether the caller and the callee signed the call in a receipt. Raises InvalidProof.

    Both sign the same text with the data of the call, the joint call. Returns an empty list if the receipt lacks it.
    """
    shown = {field.name: field.value for field in verdict.revealed}
    keys = {
        key_id_of(key.public_key).hex(): (member.member_id, key.public_key)
        for member in genesis.members
        for key in member.keys
        if key.roles & Role.SUBMIT
    }
    proven = [key for key in verdict.keys if key.roles & Role.SUBMIT]
    keys |= {key_id_of(key.public_key).hex(): (key.member_id, key.public_key) for key in proven}
    try:
        signed = read_joint_call(shown.get("raw", b""))
        if signed is None:
            return []
        numbers: dict[str, str] = {
            name: value.decode("utf-8", "replace") for name, value in shown.items() if name in {"caller", "callee"}
        }
        record = to_readable(verdict.record)
        carriers = check_joint_call(signed, record, numbers, chain_id=verdict.chain_id, keys=keys)
    except InvalidReceipt as error:
        raise InvalidProof(
            error.what, where=f"revealed.raw.{error.where}", expected=error.expected, actual=error.actual
        ) from None
    lines = []
    for side, number in (("caller", signed.call.caller), ("callee", signed.call.callee)):
        if side not in carriers:
            lines.append(f"the {side} did not sign the call")
            continue
        by = (
            f"a key of {carriers[side]} certified"
            if carriers[side]
            else "no carrier key is available to verify the certificate for"
        )
        lines.append(f"the {side} signed the call; {by} +{number}")
    return lines
