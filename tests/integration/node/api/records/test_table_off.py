"""A node without the records table stores and serves records, and says why it cannot search them."""

import pytest

from ledger.errors import ConfigError
from ledgerd.setup.config.options import load_config
from tests.integration.node.api.api_kit import document, serving


async def test_searches_are_refused_and_no_table_is_written(tmp_path):
    async with serving(tmp_path, has_records_table=False, records=tmp_path / "records") as api:
        _, stored = await api.post("/v1/records", document(1))
        await api.node.tick(3)
        assert (await api.get(stored["url"]))[0] == 200
        for path in ("/v1/records", "/v1/records/figures", "/v1/records/export", "/v1/records/calls.csv"):
            status, problem = await api.get(path)
            assert status == 503, path
            assert "the records table is turned off" in problem["detail"]
    assert not (tmp_path / "records").exists()


@pytest.mark.parametrize(
    ("name", "value"), [("calls_api", "127.0.0.1:8081"), ("records_archive", "copies"), ("records_retention", "90d")]
)
def test_options_that_need_the_table_are_refused(name, value):
    assert load_config({name: value}, {}).records_table == "on"
    with pytest.raises(ConfigError, match="requires the records table") as refusal:
        load_config({name: value}, {"LEDGERD_RECORDS_TABLE": "off"})
    assert refusal.value.where == "--" + name.replace("_", "-")
