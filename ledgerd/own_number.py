"""Calls to one's own number, for programs: ``from ledgerd.own_number import OwnNumber``.

Source: docs/connect/own-number.md.
"""

import sys

from ledgerd.client.joint_call import CallSignature, JointCall, Measured, SignedCall, check_signature, sign_joint_call
from ledgerd.client.own_number import Call, CallScreener, OwnNumber, ScreeningRule, main, refuse_callers

__all__ = [
    "Call",
    "CallScreener",
    "CallSignature",
    "JointCall",
    "Measured",
    "OwnNumber",
    "ScreeningRule",
    "SignedCall",
    "check_signature",
    "main",
    "refuse_callers",
    "sign_joint_call",
]

if __name__ == "__main__":
    sys.exit(main())
