"""Adapts the errors of the table readers to settlement, which lacks the options of the file checks."""

from collections.abc import Collection, Iterator
from contextlib import contextmanager

from ledger.errors import ConfigError
from ledger.texts import Setting, Text


@contextmanager
def errors_about(file_setting: Setting, other_settings: Collection[str] = ()) -> Iterator[None]:
    """Attribute the errors in the ``with`` block to the setting that names the file. They keep their file and line.

    other_settings: those that hints may still name.
    """
    try:
        yield
    except ConfigError as error:
        error.setting = error.setting or file_setting
        error.replace_hint(Text(*error.hint_text.without_terminal(lambda setting: setting.name in other_settings)))
        raise
