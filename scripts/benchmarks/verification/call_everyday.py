"""Calls as customers make them, many of them from ported, shared or roaming numbers, or forwarded; and forged ones.

Nobody who calls from a ported, shared or roaming number may be refused, nor anybody whose call is forwarded.
"""

import asyncio
import random
from collections import Counter
from collections.abc import Callable, Coroutine, Sequence
from typing import Any, Final

from benchmarks.report import Figure
from benchmarks.scale import scaled
from benchmarks.verification.call_load import (
    GONE,
    INVITE_S,
    OWN,
    PORTED,
    REFUSED,
    RINGING_S,
    ROAMING,
    SHARED,
    Carrier,
    Proxy,
)
from benchmarks.verification.calls import first, running_carriers

CALLS: Final = scaled(10_000, 200)
RATE: Final = 200
STRANGER: Final = "+12025550{:03d}"
"""Customers of a carrier that is no member."""
FORGED: Final = "forged"
SHARES: Final = {
    "ported to a member": 8,
    "ported to another carrier": 7,
    "shared": 5,
    "roaming": 3,
    "forwarded by a member": 2.5,
    "forwarded by another carrier": 2.5,
    "withheld": 5,
    FORGED: 5,
}
"""Percent of all calls. The others are from a customer of one carrier to a customer of another."""


def run() -> list[Figure]:
    """Measure how many genuine callers are refused, and how many forged ones are found."""
    with running_carriers() as (_, _, carriers), first():
        everyday = Everyday(carriers, seed=1)
        asyncio.run(everyday.run())
    counts = everyday.verdicts
    forged = sum(count for (kind, _), count in counts.items() if kind == FORGED)
    genuine = [(kind, verdict, count) for (kind, verdict), count in counts.items() if kind != FORGED]
    refused = Counter({kind: count for kind, verdict, count in genuine if verdict in REFUSED})
    marked = sum(count for _, verdict, count in genuine if verdict == "announced")
    return [
        Figure(
            "everyday_genuine_refused",
            "genuine callers that a proxy might refuse",
            refused.total(),
            "",
            target=0,
            at_most=True,
            note=f"of {CALLS - forged:,}; {100 * marked / (CALLS - forged):.0f} % marked as genuine"
            + "".join(f"; {count} {kind}" for kind, count in refused.items()),
        ),
        Figure(
            "everyday_forged_marked_genuine",
            "forged callers that are marked as genuine",
            counts[FORGED, "announced"],
            "",
            target=0,
            at_most=True,
            note=f"of {forged:,}",
        ),
        Figure(
            "everyday_forged_found_percent",
            "forged callers that are found out",
            100 * sum(counts[FORGED, verdict] for verdict in REFUSED) / forged,
            "%",
            note=", ".join(f"{count} {verdict}" for (kind, verdict), count in counts.items() if kind == FORGED),
        ),
    ]


class Everyday:
    """Makes the calls, and counts their verdicts.

    Attributes:
        verdicts: how often each kind of call got each verdict, the last one before the phone was answered.
    """

    def __init__(self, carriers: Sequence[Carrier], seed: int) -> None:
        self.verdicts: Counter[tuple[str, str]] = Counter()
        self._proxies = [Proxy(carrier) for carrier in carriers]
        self._random = random.Random(seed)  # noqa: S311 - repeatable is the point
        self._kinds: dict[str, Callable[[], Coroutine[Any, Any, str]]] = {
            "ported to a member": lambda: self._by_partner(PORTED),
            "ported to another carrier": lambda: self._from_outside(GONE),
            "shared": lambda: self._by_partner(SHARED),
            "roaming": lambda: self._from_outside(ROAMING),
            "forwarded by a member": self._forwarded_by_member,
            "forwarded by another carrier": self._forwarded_outside,
            "withheld": lambda: self._plain("id"),
            FORGED: self._forged,
        }

    async def run(self) -> None:
        """Make all calls, at an even rate."""
        kinds = [kind for kind, percent in SHARES.items() for _ in range(round(CALLS * percent / 100))]
        kinds += ["plain"] * (CALLS - len(kinds))
        self._random.shuffle(kinds)
        clock = asyncio.get_running_loop().time
        began = clock()
        async with asyncio.TaskGroup() as tasks:
            for number, kind in enumerate(kinds):
                await asyncio.sleep(max(0.0, began + number / RATE - clock()))
                tasks.create_task(self._call(kind))

    async def _call(self, kind: str) -> None:
        self.verdicts[kind, await self._kinds.get(kind, self._plain)()] += 1

    def _number(self, proxy: Proxy, digit: str = OWN) -> str:
        return f"+{proxy.carrier.prefix}{digit}{self._random.randrange(10**8):08d}"

    def _two(self) -> tuple[Proxy, Proxy]:
        ours, theirs = self._random.sample(self._proxies, 2)
        return ours, theirs

    def _call_id(self) -> str:
        return f"{self._random.getrandbits(64):x}@bench"

    async def _plain(self, privacy: str = "") -> str:
        ours, theirs = self._two()
        return await self._announced(ours, theirs, self._number(ours), privacy)

    async def _by_partner(self, digit: str) -> str:
        """Call from a member's number by way of another member, which may use it."""
        at = self._random.randrange(len(self._proxies))
        holder, partner, theirs = (self._proxies[(at + more) % len(self._proxies)] for more in range(3))
        return await self._announced(partner, theirs, self._number(holder, digit))

    async def _announced(self, ours: Proxy, theirs: Proxy, caller: str, privacy: str = "") -> str:
        call = {"caller": caller, "callee": self._number(theirs), "privacy": privacy}
        told, _ = await ours.ask("announce", **call, call_id=self._call_id())
        await asyncio.sleep(INVITE_S)
        verdict = await self._verdict(theirs, **call, id=told.get("id") or "")
        await self._end(ours, told)
        return verdict

    async def _from_outside(self, digit: str) -> str:
        """Call from a member's number by way of a network that announces nothing."""
        ours, theirs = self._two()
        return await self._verdict(theirs, caller=self._number(ours, digit), callee=self._number(theirs))

    async def _forwarded_by_member(self) -> str:
        """Call a customer of a third member, whose PBX forwards the call and keeps only the caller's number."""
        ours, middle, theirs = self._random.sample(self._proxies, 3)
        caller = self._number(ours)
        call = {"caller": caller, "callee": self._number(middle)}
        told, _ = await ours.ask("announce", **call, call_id=self._call_id())
        await asyncio.sleep(INVITE_S)
        await self._verdict(middle, **call, id=told.get("id") or "")
        verdict = await self._announced(middle, theirs, caller)
        await self._end(ours, told)
        return verdict

    async def _forwarded_outside(self) -> str:
        """Call a customer of a carrier that is no member, who forwards the call to a member's customer."""
        ours, theirs = self._two()
        caller = self._number(ours)
        stranger = STRANGER.format(self._random.randrange(100, 200))
        told, _ = await ours.ask("announce", caller=caller, callee=stranger, call_id=self._call_id())
        await asyncio.sleep(INVITE_S)
        verdict = await self._verdict(theirs, caller=caller, callee=self._number(theirs))
        await self._end(ours, told)
        return verdict

    async def _forged(self) -> str:
        """Call with somebody else's number. Half of the calls are announced, with the forger's own number."""
        ours, theirs = self._two()
        shown, callee = self._number(self._random.choice(self._proxies)), self._number(theirs)
        if self._random.random() < 0.5:
            return await self._verdict(theirs, caller=shown, callee=callee)
        own = self._number(ours)
        told, _ = await ours.ask("announce", caller=own, callee=callee, call_id=self._call_id())
        await asyncio.sleep(INVITE_S)
        verdict = await self._verdict(theirs, caller=shown, callee=callee, asserted=own, id=told.get("id") or "")
        await self._end(ours, told)
        return verdict

    async def _verdict(self, proxy: Proxy, **call: str) -> str:
        """Return the last verdict before the phone is answered."""
        call = {name: value for name, value in call.items() if value} | {"call_id": self._call_id()}
        answer, _ = await proxy.ask("verdict", RINGING_S, **call)
        return await proxy.ask_on(call, answer)

    @staticmethod
    async def _end(proxy: Proxy, told: dict[str, Any]) -> None:
        if told.get("call"):
            await proxy.ask(f"{told['call']}/ended", sip_code="486")
