"""A repeated CDR goes only where its call went, and calls that merely share a Call-ID are all delivered."""

import json
import random

import pytest

from ledger.errors import StoreError
from ledger.util.time_units import DAY_MS
from ledgerd.base.runtime.clock import now_ms
from ledgerd.carrier.mediation.duplicates.chain_vaults import ChainVault
from ledgerd.carrier.mediation.duplicates.delivered_calls import WithdrawnSide
from tests.ledgerd.carrier.mediation.router.test_router import ADDRESSES, PARTNERS, Installation, cdr

# The last 20 ms of a slot, so that a later copy has another key.
START_MS = ((now_ms() - DAY_MS) >> 16 << 16) - 20


def call(name="one", source="beta", target="alpha", *, later_ms=0, talk_s=60, **fields):
    start_s = (START_MS + later_ms) / 1000
    times = {"start_time": f"{start_s:.3f}", "end_time": f"{start_s + talk_s:.3f}"}
    return cdr(name, source, target, talk_s=talk_s, **times, **fields)


def connect_all(alpha):
    alpha.assign("alpha", *PARTNERS)
    alpha.connect(*PARTNERS)


def move_trunks(alpha, owners):
    alpha.tables |= {owner: {"address": ADDRESSES[trunk]} for trunk, owner in owners.items()}
    alpha.apply()


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
async def test_each_side_stays_with_its_first_partner_whatever_is_repeated(tmp_path, seed):
    draw, owners = random.Random(seed), {name: name for name in ("alpha", *PARTNERS)}
    sent, expected, repeats = [], set(), 0
    async with Installation(tmp_path) as alpha:
        connect_all(alpha)
        for turn in range(8):
            cdrs = [each | draw.choice([{}, {"export": turn}]) for each in draw.sample(sent, len(sent) // 2)]
            for number in range(10):
                name, ends = f"{turn}-{number}", draw.sample(list(owners), 2)
                expected |= {(owners[end], name, "1") for end in ends if end != "alpha"}
                copies = [call(name, *ends, later_ms=50), call(name, *ends, from_tag="2"), call(name, *ends)]
                cdrs += [call(name, *ends), *draw.sample(copies, draw.randrange(4))]
            sent, repeats = sent + cdrs, repeats + len(cdrs) - 10
            await alpha.post(*cdrs)
            await alpha.settle()
            if draw.random() < 0.4:
                await alpha.__aexit__()
                await alpha.__aenter__()
            owners |= zip(PARTNERS, draw.sample(PARTNERS, 3), strict=True)
            move_trunks(alpha, owners)
        received = [(chain, json.loads(each)) for chain, spool in alpha.spools.items() for each in spool]
        assert {(chain, each["call_id"], each["from_tag"]) for chain, each in received} == expected
        assert alpha.counts() == {"delivered": 80, "repeated": repeats}


@pytest.mark.parametrize("was_held", [False, True])
@pytest.mark.parametrize("is_chain_late", [False, True])
async def test_a_call_keeps_its_partner_if_its_trunk_moves_after_a_crash(
    tmp_path, monkeypatch, was_held, is_chain_late
):
    def fail(*_):
        raise StoreError("power cut")

    async with Installation(tmp_path, vaults={"beta": ChainVault(tmp_path / "beta", tmp_path / "secret")}) as alpha:
        alpha.connect(*PARTNERS)
        await alpha.post(call(target="delta"))
        if was_held:
            await alpha.settle()
        alpha.assign("beta")
        monkeypatch.setattr(alpha.router.store.held, "save", fail)
        with pytest.raises(StoreError):
            await alpha.router.step()
    alpha.tables = {"gamma": alpha.tables["beta"]}
    if is_chain_late:
        del alpha.destinations["beta"]
    async with alpha:
        await alpha.settle()
    async with alpha:
        alpha.connect("beta")
        await alpha.post(call("new", target="delta"))
        assert await alpha.settle() == {"beta": ["one", "one"], "gamma": ["new"]}
        alpha.assign("delta")
        assert await alpha.settle() == {"beta": ["one", "one"], "gamma": ["new"], "delta": ["one", "new"]}
        assert alpha.counts() == {"delivered": 2}


async def test_calls_that_only_share_a_call_id_are_all_delivered(tmp_path):
    differences = [
        {},
        {"from_tag": "forwarded", "to": "sip:+442079460100@example.net"},
        {"from_tag": "redialled", "later_ms": 2_500},
        {"from_tag": "back", "source": "alpha", "target": "beta"},
        {"source": "alpha", "target": "gamma"},
        {"source": "gamma", "target": "delta"},
        *({"talk_s": 0, "sip_code": "503", "target": "gamma", "failed_attempt": place} for place in "12"),
        *({"talk_s": 0, "sip_code": "486", "from_tag": tag} for tag in "ab"),
    ]
    async with Installation(tmp_path) as alpha:
        connect_all(alpha)
        await alpha.post(*(call(**fields) for fields in differences))
        received = await alpha.settle()
        assert {chain: len(calls) for chain, calls in received.items()} == {"beta": 6, "gamma": 4, "delta": 1}
        assert alpha.counts() == {"delivered": len(differences)}


async def test_a_forked_call_goes_to_its_customer_once_and_to_each_supplier_that_answered(tmp_path):
    branches = [("a", "gamma", 60), ("b", "gamma", 2), ("c", "delta", 3), ("d", "delta", 5)]
    cdrs = [call(target=supplier, from_tag=tag, talk_s=talk_s) for tag, supplier, talk_s in branches]
    async with Installation(tmp_path) as alpha:
        connect_all(alpha)
        for own in (cdrs[:3], cdrs[3:], cdrs[::-1]):
            await alpha.post(*own)
            await alpha.settle()
        tags = {chain: {json.loads(each)["from_tag"] for each in spool} for chain, spool in alpha.spools.items()}
        assert tags == {"beta": {"a"}, "gamma": {"a"}, "delta": {"c"}}


async def test_held_copies_are_delivered_once_and_the_call_still_gets_its_other_side(tmp_path):
    async with Installation(tmp_path) as alpha:
        alpha.connect(*PARTNERS)
        await alpha.post(call(target="gamma"), call(target="gamma", from_tag="2"))
        await alpha.settle()
        alpha.assign("beta")
        assert await alpha.settle() == {"beta": ["one"]}
        alpha.assign("gamma")
        assert await alpha.settle() == {"beta": ["one"], "gamma": ["one"]}
        assert alpha.counts() == {"delivered": 1, "repeated": 1}


async def test_a_call_is_remembered_for_a_year_unless_it_is_withdrawn(tmp_path):
    async with Installation(tmp_path) as alpha:
        connect_all(alpha)
        cdrs = call("kept"), call("withdrawn", later_ms=1)
        await alpha.post(*cdrs)
        await alpha.settle()
        alpha.spools.clear()
        alpha.router.store.earlier.delivered.withdraw([WithdrawnSide(START_MS + 1, 60, "beta")])
        move_trunks(alpha, {"beta": "gamma", "gamma": "beta"})
        alpha.ahead_ms = 366 * DAY_MS
        await alpha.router.delete_expired()
        await alpha.post(*cdrs)
        assert await alpha.settle() == {"beta": ["kept"], "gamma": ["withdrawn"]}


@pytest.mark.slow
async def test_a_call_takes_under_fifty_bytes(tmp_path):
    async with Installation(tmp_path) as alpha:
        connect_all(alpha)

        def size():
            with alpha.router.vault.read_connection() as db:
                query = "SELECT page_count * page_size FROM pragma_page_count, pragma_page_size"
                return db.execute(query).fetchone()[0]

        # The first batch also allocates the space in which each step notes its deliveries.
        for numbers in (range(8_000), range(8_000, 16_000)):
            before = size()
            await alpha.post(*(call(str(number), later_ms=10 * number) for number in numbers))
            await alpha.settle()
        assert size() - before < 50 * 8_000


async def test_a_held_call_keeps_its_unknown_side_if_its_repeat_is_delivered_first(tmp_path, monkeypatch):
    async with Installation(tmp_path) as alpha:
        alpha.assign("alpha", "beta")
        await alpha.post(transit := call("one", "beta", "gamma"))
        await alpha.settle()
        with monkeypatch.context() as patch:
            # Many other held calls may be ahead of it.
            patch.setattr(alpha.router.store.held, "read_ready", lambda *_: ([], None))
            patch.setattr(alpha.router.store.held, "read", lambda _: [])
            alpha.connect("beta")
            await alpha.post(transit)
            await alpha.settle()
        alpha.connect("beta", "gamma")
        await alpha.settle()
        alpha.assign("alpha", "beta", "gamma")
        await alpha.settle()
        assert len(alpha.spools["gamma"]) == 1
        assert alpha.counts() == {"delivered": 1, "repeated": 1}
