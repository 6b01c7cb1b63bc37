"""A trunk is billed for each second of its channel once, whichever party of a transfer or conference it carries."""

import io
from collections import defaultdict

import pytest

from ledgerd.agent.building.channel_history import WAIT_MS_MAX, ChannelHistory, CountedRows
from ledgerd.agent.spool.frames import detach_slip
from ledgerd.base.runtime.clock import now_ms
from ledgerd.carrier.mediation.routed_calls.table import RoutingTable
from ledgerd.cdr.files.document_reader import read_documents
from ledgerd.cdr.platforms.registry import Adapters
from ledgerd.records.partners.call_routes import decode_slip
from ledgerd.records.sensitive_calls import parse_sensitive
from tests.ledgerd.carrier.mediation.router.test_router import Installation
from tests.ledgerd.cdr.channels.kit import OFFICE, OUTSIDE, POSITIONS, SCENARIOS, rows_by_hang_up

SOURCES = {
    "adapter": ({}, "asterisk"),
    "trunks option": ({"asterisk": {"trunks": ["PJSIP/beta-*"]}}, "asterisk"),
    "preset": ({"mapped": {"pbx": {"preset": "asterisk"}}}, "pbx"),
}
SPACING_S = 1000


class Office(Installation):
    """Keeps what beta's chain gets, by the place of its scenario in POSITIONS."""

    def __init__(self, folder, source, **settings):
        options, self.platform = SOURCES[source]
        super().__init__(folder, adapters=Adapters(options), **settings)
        self.first_s = now_ms() // 1000 - (len(POSITIONS) + 1) * SPACING_S
        self.calls = defaultdict(dict)

    def apply(self):
        async def add(documents, _readings):
            for kind, document, encoded in (detach_slip(*stored) for stored in documents):
                slip = decode_slip(encoded)
                call = self.router.sorter.parse(kind, document)
                if slip.setup_ms:
                    (route,) = slip.routes
                    place = (slip.setup_ms // 1000 - self.first_s) // SPACING_S
                    side = route.trunk_direction, slip.parties(0)[1] or call.callee, slip.seconds
                    self.calls[place].setdefault((call.call_id, call.from_tag, slip.generation), side)

        tables = {
            name: {"incoming": {"channel": patterns}, "outgoing": {"dstchannel": patterns}}
            for name, patterns in {"beta": ["PJSIP/beta-*"], "alpha": ["PJSIP/desk*", "Local/*"]}.items()
        }
        self.router.set_routes(RoutingTable("alpha", tables, dict(self.destinations)), {"beta": add})

    def writes(self):
        return [
            rows_by_hang_up(*position, self.first_s + place * SPACING_S) for place, position in enumerate(POSITIONS)
        ]

    async def read(self, rows):
        adapter = self.router.adapters.by_name[self.platform]
        chunks = read_documents(adapter, io.BytesIO(b"".join(row + b"\n" for row in rows)).read)
        assert not any(await self.router.intake.keep(adapter, [one for chunk in chunks for one in chunk.found]))
        await self.settle()
        await self.pass_time(60_000)
        # Rows that have waited for their channels may then wait for the others of their group.
        await self.pass_time(15_000)

    async def pass_time(self, time_ms):
        self.ahead_ms += time_ms
        await self.settle()

    def rows_of(self, name, party):
        """Return a scenario's writes, as of a call that is about to end."""
        self.first_s = now_ms() // 1000 - SPACING_S
        return rows_by_hang_up(name, party, self.first_s)

    def split_calls(self):
        return {
            POSITIONS[place] for place, calls in self.calls.items() if sum(bool(side[2]) for side in calls.values()) > 1
        }

    def errors(self):
        """Return the positions in which beta has other seconds than its channel, or at the wrong side or number."""
        errors = {}
        for place, (name, party) in enumerate(POSITIONS):
            scenario = SCENARIOS[name]
            is_caller = party in scenario.callers
            seconds = (scenario.callers | scenario.called)[party]
            sides = [side for side in self.calls[place].values() if side[2]]
            are_right = all(direction == ("incoming" if is_caller else "outgoing") for direction, _, _ in sides)
            # A queue's rows do not say which number it dialled, nor another party's rows which one a caller dialled.
            has_number = name not in {"queue", "parallel dial", "conference", "park"}
            numbers = {number for _, number, _ in sides if has_number}
            if (
                not are_right
                or sum(side[2] for side in sides) != seconds
                or numbers - {OFFICE if is_caller else OUTSIDE}
            ):
                errors[name, party] = seconds, sides
        return errors


@pytest.mark.parametrize("source", SOURCES)
async def test_rows_of_one_file_give_the_trunk_one_call_with_its_seconds(tmp_path, source):
    async with Office(tmp_path, source) as office:
        office.connect("beta")
        await office.read(row for writes in office.writes() for rows in writes for row in rows)
    assert office.errors() == {}
    assert office.split_calls() == set()


@pytest.mark.parametrize("source", SOURCES)
async def test_rows_that_arrive_minutes_apart_count_each_second_once_across_restarts(tmp_path, source, monkeypatch):
    office = Office(tmp_path, source)
    all_writes = office.writes()
    # The calls are spread over many hours, and each must seem recent.
    monkeypatch.setattr("ledgerd.agent.building.channel_history.WAIT_MS_MAX", len(POSITIONS) * SPACING_S * 2000)
    for turn in range(max(map(len, all_writes))):
        async with office:
            office.connect("beta")
            await office.read(row for writes in all_writes for rows in writes[turn : turn + 1] for row in rows)
    assert office.errors() == {}
    # Here the first row is like that of any call that has ended, and the next one comes when its record is final.
    assert office.split_calls() == {
        ("blind transfer of the callee", "b"),
        ("SIP attended transfer", "c"),
        ("SIP attended transfer by the caller", "b"),
        ("SIP attended transfer by the caller", "c"),
    }
    # Reading the whole file again merges other rows, and adds nothing.
    async with office:
        await office.read(row for writes in all_writes for rows in writes for row in rows)
    assert office.errors() == {}


@pytest.mark.parametrize("source", SOURCES)
@pytest.mark.parametrize(
    ("name", "party", "lost", "side"),
    [
        ("SIP attended transfer", "c", 0, ("outgoing", "", 60)),
        ("blind transfer of the callee", "b", 0, ("outgoing", OUTSIDE, 65)),
        ("attended transfer", "c", 1, ("outgoing", OUTSIDE, 25)),
    ],
)
async def test_seconds_are_billed_after_the_wait_if_other_rows_never_arrive(tmp_path, source, name, party, lost, side):
    async with Office(tmp_path, source) as office:
        office.connect("beta")
        writes = office.rows_of(name, party)
        await office.read(writes[1 - lost])
        assert not office.calls
        await office.pass_time(WAIT_MS_MAX)
        await office.pass_time(60_000)
        await office.read(writes[1 - lost])
    assert list(office.calls[0].values()) == [side]


@pytest.mark.parametrize("source", SOURCES)
@pytest.mark.parametrize(("name", "seconds"), [("SIP attended transfer", 70), ("three-way call", 85)])
async def test_rows_that_continue_a_sensitive_call_add_their_seconds_without_its_number(
    tmp_path, source, name, seconds
):
    async with Office(tmp_path, source, sensitive=parse_sensitive({"numbers": [OUTSIDE]}, "GB")) as office:
        office.connect("beta")
        for rows in office.rows_of(name, "c"):
            await office.read(rows)
        await office.pass_time(WAIT_MS_MAX)
    sides = [side for calls in office.calls.values() for side in calls.values()]
    assert (sum(side[2] for side in sides), {side[1] for side in sides}) == (seconds, {""})


@pytest.mark.parametrize("source", SOURCES)
async def test_rows_that_were_recorded_unamended_add_nothing_when_they_are_read_again(tmp_path, source, monkeypatch):
    """Release 1.9 recorded each row as it was written."""
    async with Office(tmp_path, source) as office:
        office.connect("beta")
        rows = [row for writes in office.writes() for rows in writes for row in rows]
        with monkeypatch.context() as patched:
            patched.setattr(ChannelHistory, "count", lambda *_, **__: CountedRows())
            await office.read(rows)
        recorded = {place: dict(calls) for place, calls in office.calls.items()}
        await office.read(rows)
    assert {POSITIONS[place]: calls for place, calls in office.calls.items() if calls != recorded.get(place)} == {}
