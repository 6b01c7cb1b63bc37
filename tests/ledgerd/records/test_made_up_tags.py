"""A sensitive call's record has the key of its CDR, although the vault has no tag that was made from the parties."""

import json

import pytest

from ledgerd.agent.building.build_results import content_hash_input
from ledgerd.carrier.mediation.duplicates.fingerprints import FingerprintKeys, make_fingerprints
from ledgerd.cdr.channels.kept_names import anonymous_name
from ledgerd.cdr.platforms.base import DocumentKind
from ledgerd.cdr.platforms.registry import Adapters
from ledgerd.records.sensitive_calls import NO_LIST, read_reduced
from tests.ledgerd.agent.agent_kit import NOW_MS, SECRET, World, opened
from tests.ledgerd.cdr.channels.kit import rows_by_hang_up

NUMBER = "08081961234"
(ROW,), *_ = rows_by_hang_up("basic", "b", NOW_MS // 1000 - 600)
CALL = Adapters().by_name["asterisk"].parse(ROW.replace(b"PJSIP/beta", f"Local/{NUMBER}@out".encode()))


def record(folder, document):
    """Return the record of a document, and its private fields."""
    folder.mkdir()
    with opened(World(folder)) as parts:
        parts.spool.append([(int(DocumentKind.ASTERISK_CSV), document)], time_ms=NOW_MS)
        while parts.builder.process_batch():
            pass
        (one,) = parts.vault.records_before(None, 10)
        return one.record_key, {
            name: field.value for name, field in parts.vault.private_view(one.record_key).fields.items()
        }


def test_a_record_that_is_built_again_from_the_vault_has_the_key_of_the_cdr(tmp_path):
    assert NUMBER in CALL.from_tag
    key, fields = record(tmp_path / "first", NO_LIST.remove_parties(CALL).raw.encode())
    assert [name for name, value in fields.items() if NUMBER.encode() in value or b"desk" in value] == []
    assert record(tmp_path / "again", fields["raw"]) == (key, fields)
    assert record(tmp_path / "ordinary", ROW.replace(b"PJSIP/beta", f"Local/{NUMBER}@out".encode()))[0] == key


def test_the_names_of_the_channels_are_no_part_of_the_hashes_of_a_document():
    """Release 1.9 wrote none."""
    call = NO_LIST.remove_parties(CALL)
    document = json.loads(call.raw)
    assert NUMBER not in document.pop("kept_channels")
    earlier = read_reduced(json.dumps(document, separators=(",", ":")).encode())
    assert content_hash_input("asterisk", call.raw) == content_hash_input("asterisk", earlier.raw)
    first, second = make_fingerprints(FingerprintKeys(SECRET, SECRET), [call, earlier], [(), ()])
    assert first == second


@pytest.mark.parametrize(
    ("channel", "name"),
    [
        ("PJSIP/201-0000002a", "PJSIP/-0000002a"),
        (f"Local/{NUMBER}@from-internal-00000001;2", "Local/-00000001;2"),
        (f"DAHDI/i1/{NUMBER}-2a", "DAHDI/i1/-2a"),
        ("IAX2/201-12345", "IAX2/-12345"),
        ("DAHDI/1-1", "DAHDI/1-1"),
    ],
)
def test_an_anonymous_name_has_no_party(channel, name):
    assert anonymous_name(channel) == anonymous_name(name) == name
