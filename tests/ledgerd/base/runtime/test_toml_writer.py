"""An updated file has exactly the wanted settings and all comment lines, however the user laid it out."""

import tomllib

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ledgerd.base.runtime.toml_writer import update_toml

LAYOUTS = [
    '# Ours\nregion = "GB"\n\n# Sources\n[watch.a]\nfollow = "x"\n',
    '# Ours\nwatch.a.follow = "x"\n# Sources\nregion = "GB"\n',
    '# Ours\nwatch = { a = { follow = "x" } }\n# Sources\n',
    '# Ours\r\n# Sources\r\n[watch.a]\r\nfollow = "x"\r\n[energy]\r\n[watch.b]\r\nfollow = "y"',
]
KEYS = st.sampled_from(["region", "watch", "a", "b", "follow", "a.b c"])
VALUES = st.text(max_size=4) | st.integers(2, 99) | st.lists(st.booleans(), max_size=2)
INNER = st.dictionaries(KEYS, VALUES | st.dictionaries(KEYS, VALUES, max_size=2), max_size=3)
TABLES = st.dictionaries(KEYS, VALUES | INNER, max_size=3)


@pytest.mark.parametrize("text", ["", *LAYOUTS])
@given(table=TABLES)
def test_the_result_has_exactly_the_wanted_settings(text, table):
    assert tomllib.loads(update_toml(text, table)) == table


@pytest.mark.parametrize("text", LAYOUTS)
def test_adding_a_source_keeps_the_comments(text):
    table = tomllib.loads(text)
    table["watch"]["new"] = {"follow": "z"}
    updated = update_toml(text, table)
    assert tomllib.loads(updated) == table
    assert {"# Ours", "# Sources"} <= set(updated.splitlines())


def test_only_changed_values_are_rewritten():
    text = "region  =  'GB' # London\nport = 1 # so far\n"
    expected = "region  =  'GB' # London\nport = 2 # so far\n"
    assert update_toml(text, {"region": "GB", "port": 2}) == expected
