"""Records that a client posts as JSON."""

from random import Random
from types import SimpleNamespace
from typing import Any, cast

import pytest

from ledger.cdr import QualityMethod
from ledger.errors import FieldError
from ledger.readable_json import to_readable
from ledgerd.node.api.ingest.record_parsing import parse_json_record
from tests.ledger.record_samples import good_record


def test_quality_method_of_a_later_protocol_is_rejected_with_its_path() -> None:
    node = cast("Any", SimpleNamespace(rules=SimpleNamespace(version=2)))
    document = {"record": to_readable(good_record(Random(1), QualityMethod.SIMPLIFIED))}
    with pytest.raises(FieldError) as caught:
        parse_json_record(document, node=node, content_hash=lambda data: data, now_ms=0)
    assert caught.value.where == "record.quality.method"
    assert "requires protocol version 3" in caught.value.hint
