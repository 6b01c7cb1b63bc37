import pytest

from ledgerd.base.runtime.sentences import split_first_sentence


@pytest.mark.parametrize(
    ("text", "parts"),
    [
        ("Calls are missing. Import them. Or not.", ("Calls are missing", "Import them. Or not")),
        ("They differ, e.g. in the zone. Undo it.", ("They differ, e.g. in the zone", "Undo it")),
        ("See calls.csv.", ("See calls.csv", "")),
    ],
)
def test_the_first_sentence_does_not_end_at_an_abbreviation(text, parts):
    assert split_first_sentence(text) == parts
