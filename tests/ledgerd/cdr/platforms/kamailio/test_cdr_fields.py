"""The quick checks of Kamailio's CDRs accept nothing that the adapter would refuse or read in another way."""

import json
import sys
from pathlib import Path
from random import Random

import pytest

from ledger.cdr import QualityMethod
from ledger.errors import FieldError
from ledgerd.cdr.platforms.kamailio.adapter import KamailioAdapter, parse_cdr

sys.path.insert(0, str(Path(__file__).parents[5] / "scripts"))

from benchmarks.agent.way_documents import make_documents

METHOD = QualityMethod.RTPENGINE_10
ADAPTER = KamailioAdapter(METHOD)
ODD = (
    *(
        "",
        "-1",
        "0",
        "<null>",
        "(null)",
        "NON-UTF8",
        "x",
        "4.3",
        "0.0",
        "0.1",
        "9",
        "+5",
        " 7",
        "1_0",
        "\u0663",
        "0:99",
        "1:05",
    ),
    *("-0:01", "1795231128.494", "4294967295", "4294967296", "18446744073709551615", "99", "200", "299", "300", "487"),
)


@pytest.fixture(scope="module")
def documents() -> list[bytes]:
    return make_documents("kamailio", 400)


def test_adapter_and_parse_cdr_agree_on_typical_cdrs(documents: list[bytes]) -> None:
    for document in documents:
        assert ADAPTER.parse(document) == parse_cdr(json.loads(document), METHOD)


def test_figures_in_the_shared_field_parse_like_separate_fields(documents: list[bytes]) -> None:
    """docs/kamailio/kamailio.cfg has some figures together in one field."""
    measured = next(document for document in documents if json.loads(document).get("mos_min"))
    fields = json.loads(measured)
    more = {
        name: fields.pop(name) for name in ("loss_min", "jitter_min", "rtt_min", "loss_max", "jitter_max", "rtt_max")
    }
    shared = {**fields, "mos_more": ";".join(f"{name}={value}" for name, value in more.items())}
    call = ADAPTER.parse(json.dumps(shared).encode())
    assert call == parse_cdr(shared, METHOD)
    assert call.qualities == parse_cdr(json.loads(measured), METHOD).qualities


@pytest.mark.slow
def test_adapter_and_parse_cdr_agree_on_mutated_cdrs(documents: list[bytes]) -> None:
    chance, read = Random(7), 0
    for _ in range(4_000):
        fields = json.loads(chance.choice(documents)) | {"leg": chance.choice(["", "originating", "transit", "both"])}
        for _ in range(chance.randint(1, 3)):
            name = chance.choice(list(fields))
            if chance.random() < 0.1:
                del fields[name]
            elif chance.random() < 0.2:
                fields[name] = fields[chance.choice(list(fields))]
            else:
                fields[name] = chance.choice(ODD)
        try:
            expected = parse_cdr(fields, METHOD)
        except FieldError:
            with pytest.raises(FieldError):
                ADAPTER.parse(json.dumps(fields, ensure_ascii=False).encode())
        else:
            read += 1
            assert ADAPTER.parse(json.dumps(fields, ensure_ascii=False).encode()) == expected, fields
    assert read > 400
