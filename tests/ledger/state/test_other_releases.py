"""A node does not rely on rules that only a later release knows, or on an index that an earlier one has neglected."""

import pytest

from ledger.errors import ConfigError, ProgramTooOld
from ledger.genesis import VERSION_NEWEST, RulePin, RuleSetPin
from ledger.state.record_index import RecordIndex
from ledger.state.record_pages import KEY_BYTES, PAGES_HEIGHT, PagedMinute
from ledger.state.rule_set_cache import RuleSetCache
from ledger.state.state import genesis_state
from ledger.state_entries import ProtocolEntry
from ledger.storage.store import KeySpace, MemoryStore, WriteBatch, space_range
from tests.ledger.ledger_samples import STATE, make_genesis


def test_later_protocol_version_requires_an_upgrade():
    """A node refuses a protocol version that it does not know, and names the height at which it took effect."""
    state = STATE.changed({("protocol",): ProtocolEntry(VERSION_NEWEST + 1, decisions=1, height=70)})
    with pytest.raises(ProgramTooOld, match=f"supports version {VERSION_NEWEST + 1}") as caught:
        RuleSetCache().rules_of(state)
    assert caught.value.where == "height 70"


@pytest.mark.parametrize(("decisions", "error"), [(0, ConfigError), (1, ProgramTooOld)])
def test_unknown_rule_module_is_refused(decisions, error):
    """An unknown module is a configuration error in a genesis file, and requires an upgrade after a decision."""
    state = genesis_state(make_genesis(rules=RuleSetPin([RulePin("future", 1, bytes(32), [])], [])))
    with pytest.raises(error, match="future") as caught:
        RuleSetCache().rules_of(state.changed({("protocol",): ProtocolEntry(2, decisions, height=70 * decisions)}))
    assert caught.type is error


@pytest.mark.parametrize(("final_height", "are_kept"), [(5, True), (6, False)])
def test_outdated_pages_of_record_keys_are_deleted(final_height, are_kept):
    """Pages that lack later blocks would let duplicates through, so they are kept only at the final height."""
    pages = dict(PagedMinute.from_keys(1, {bytes(KEY_BYTES)}).rows()) | {PAGES_HEIGHT: (5).to_bytes(8)}
    store = MemoryStore()
    store.write(WriteBatch(list(pages.items())))
    RecordIndex(store, final_height)
    assert dict(store.scan(*space_range(KeySpace.RECORD_PAGE))) == (pages if are_kept else {})
