"""CDRs in messages, in every form that a post or a file may have."""

import json
from pathlib import Path

import pytest

from ledger.errors import ConfigError
from ledgerd.agent.sources.kafka_messages import MessageReader
from ledgerd.cdr.platforms.base import Adapter
from ledgerd.cdr.platforms.registry import Adapters
from tests.ledgerd.agent.sources.kit import FORMS, ONE, PLACE, cdr


@pytest.mark.parametrize("name", FORMS)
def test_documents_are_found_whatever_the_form(name: str) -> None:
    value, count = FORMS[name]
    found = list(MessageReader(Adapters().by_name["kamailio"]).read(value, PLACE))
    assert [one.fault for one in found] == [None] * count
    adapter = Adapters().by_name["kamailio"]
    assert len({adapter.parse(one.document).call_id for one in found}) == count  # type: ignore[union-attr]


def test_unreadable_message_is_located_and_affects_no_other() -> None:
    reader = MessageReader(Adapters().by_name["kamailio"])
    bad = json.dumps(cdr() | {"start_time": "yesterday"}).encode()
    good, refused = reader.read(ONE + b"\n" + bad, PLACE)
    assert good.fault is None
    assert refused.fault is not None
    assert refused.fault.sentence().startswith(f"{PLACE}: line 2: ")
    assert refused.document == bad
    for value in (b"\xff\xfe\x00", b"Obj\x01avro", b"\x1f\x8bpacked"):
        (one,) = reader.read(value, PLACE)
        assert one.document == value
        assert one.fault is not None
        assert one.fault.sentence().startswith(f"{PLACE}: ")


def test_schema_registry_message_is_reported_as_avro_or_protobuf() -> None:
    value = b"\0\0\0\0\7" + b"\x0ecall-id\x02"
    (one,) = MessageReader(Adapters().by_name["kamailio"]).read(value, PLACE)
    assert one.document == value
    assert one.fault is not None
    assert one.fault.sentence().startswith(f"{PLACE}: Avro or Protobuf with a schema registry prefix")


PBX = """
[call]
call_id = "CallID"
setup = { column = "Start", time = "epoch" }
end = { column = "End", time = "epoch" }
answered = { constant = false }
sip_code = "Status"
"""
NAMES = "Start,End,CallID,Status"
ROWS = "1795231128,1795231130,a,486\n1795231128,1795231130,b,486\n"


@pytest.fixture
def pbx(tmp_path: Path) -> Adapter:
    (tmp_path / "pbx.toml").write_text(PBX)
    return Adapters({"mapped": {"pbx": {"file": str(tmp_path / "pbx.toml")}}}).by_name["pbx"]


@pytest.mark.parametrize("encoding", ["utf-8", "utf-16"])
@pytest.mark.parametrize(("columns", "text"), [("", f"{NAMES}\n{ROWS}"), (NAMES, ROWS), (NAMES, f"{NAMES}\n{ROWS}")])
def test_column_names_come_from_the_header_or_the_columns_option(
    pbx: Adapter, columns: str, text: str, encoding: str
) -> None:
    found = list(MessageReader(pbx, columns).read(text.encode(encoding), PLACE))
    assert [one.fault for one in found] == [None, None]
    assert [pbx.parse(one.document).call_id for one in found] == ["a", "b"]  # type: ignore[union-attr]


def test_the_line_of_a_bad_row_is_that_in_its_message(pbx: Adapter) -> None:
    _, _, bad = MessageReader(pbx, NAMES).read((ROWS + "today,1795231130,c,486\n").encode(), PLACE)
    assert bad.fault is not None
    assert bad.fault.sentence().startswith(f"{PLACE}: line 3: ")


def test_columns_option_is_rejected_for_sources_without_a_header() -> None:
    for name in ("kamailio", "asterisk"):
        with pytest.raises(ConfigError, match="this option does not apply to this source"):
            MessageReader(Adapters().by_name[name], NAMES)
