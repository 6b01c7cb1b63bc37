"""Signs calls for other networks, and finds out whether another network has signed one that arrives.

A signature comes with the call, or by way of a call placement service (CPS) if a network on the way has dropped it.

Source: docs/connect/stir.md, "Calls from other networks".
"""

import asyncio
import time
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from ledgerd.call_verification.announcements import IncomingCall
from ledgerd.call_verification.passport_store import PassportStore
from ledgerd.call_verification.passports import (
    IdentitySigner,
    Passport,
    find_forwarded_call,
    find_proof,
    parse_passports,
)
from ledgerd.call_verification.service.identity_verifier import IdentityVerifier
from ledgerd.call_verification.service.placement_client import PlacementClient

WAIT_S: Final = 0.020
"""How long a call waits for certificates and signatures; later ones are cached for the carrier's next call."""


class StirService:
    """Signs the calls that one carrier sends, and verifies the signatures of calls that arrive.

    Attributes:
        signer: signs calls that leave; None without a key.
        verifier: verifies calls that arrive; None if no authority is trusted.
        placed: signatures that other networks have left at this node; None if it is no CPS.
        services: other carriers' CPS; None if none is known.
    """

    def __init__(self, serves: Callable[[str], bool]) -> None:
        """serves: returns whether a number is this carrier's."""
        self.signer: IdentitySigner | None = None
        self.verifier: IdentityVerifier | None = None
        self.placed: PassportStore | None = None
        self.services: PlacementClient | None = None
        self._serves = serves

    def sign(self, caller: str, callee: str, identity: str, dialled: str | None = None) -> str:
        """Return the header ``Identity`` to add to a call that this carrier sends; empty if it needs none.

        identity: the headers ``Identity`` that the call already has.
        dialled: the number in ``To``, with which verifiers compare the signature (RFC 8224, 6.2); None: the callee.
        """
        if self.signer is None:
            return ""
        passports = parse_passports(identity)
        # The signature shows that the caller has called this customer, and not just anybody.
        forwarded = find_forwarded_call(passports, caller, callee, self._serves)
        if forwarded is not None:
            self._publish(callee, self.signer.sign_forwarded(*forwarded, callee, is_nested=True))
            return self.signer.sign_forwarded(*forwarded, callee)
        if identity:
            # The carrier's platform has signed the call.
            for one in passports:
                if one.caller == caller and callee in one.callees:
                    self._publish(callee, one.token)
            return ""
        sign = partial(self.signer.sign, caller, is_own=self._serves(caller), now_s=int(time.time()))
        signed = sign(callee)
        # A call placement service knows a call only by the number at which it arrives.
        self._publish(callee, signed)
        return sign(dialled) if dialled and dialled != callee else signed

    def _publish(self, callee: str, header: str) -> None:
        if self.services is not None:
            self.services.publish(callee, header.partition(";")[0])

    def may_have_signature(self, call: IncomingCall) -> bool:
        """Return whether it is worth looking for a signature of a call that arrives.

        That is so if the call carries a signature, or if one may have been left at a call placement service.
        """
        if self.verifier is None or not call.caller or not call.callee:
            return False
        return bool(
            call.identity
            or (self.placed is not None and self.placed.find(call.callee))
            or (self.services is not None and self.services.find_service(call.callee))
        )

    async def is_attested(self, call: IncomingCall) -> bool:
        """Return whether a carrier has signed that the caller may use this number; False if checking takes too long."""
        checking = asyncio.ensure_future(self._is_attested(call))
        done, _ = await asyncio.wait([checking], timeout=WAIT_S)
        return bool(done) and checking.result()

    async def _is_attested(self, call: IncomingCall) -> bool:
        assert self.verifier is not None
        caller = call.caller or ""
        callee = call.callee or ""
        passports = parse_passports(call.identity)
        now_s = time.time()
        chain = find_proof(passports, caller, callee, now_s)
        if not chain:
            chain = find_proof([*passports, *await self._stored_passports(callee)], caller, callee, now_s)
        return bool(chain) and await self.verifier.are_genuine(chain)

    async def _stored_passports(self, callee: str) -> Sequence[Passport]:
        """Return the signatures of calls to a number that other networks have left at this carrier's CPS."""
        if self.placed is not None:
            return [one for passports in self.placed.find(callee).values() for one in passports]
        tokens = await self.services.retrieve(callee) if self.services is not None else []
        return [one for token in tokens for one in parse_passports(token)]

    def expire(self) -> None:
        """Remove signatures that are too old."""
        if self.placed is not None:
            self.placed.expire(time.time())
