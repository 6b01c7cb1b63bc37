"""Messages that name settings and commands as data, so that each interface can word them in its own way.

``str()`` gives the wording for a terminal or a log. The API names a setting by its request field, and a page by the
label of its control. A page has no commands, and may lack a setting; it then shows ``Text.otherwise``.
"""

from collections.abc import Callable, Iterable, Iterator
from typing import NamedTuple


class Setting(NamedTuple):
    """Something that the user can set: an option, a request field or a control on a page."""

    name: str
    """As in requests and profiles: ``strip_prefix``."""
    value: str = ""
    """The value that the message suggests."""
    key: str = ""
    """The entry concerned, if the setting is a mapping: ``called`` in ``--columns called=NAME``."""
    option: str = ""
    """The option or argument on the command line, if it does not follow from the name: ``--from``."""

    def __str__(self) -> str:
        from shlex import quote

        option = self.option or f"--{self.name.replace('_', '-')}"
        value = f"{self.key}={self.value or 'NAME'}" if self.key else self.value
        return f"{option} {quote(value)}" if value else option


class Command(NamedTuple):
    """Words that are of use only to someone with a terminal: ``ledgerctl status``."""

    words: str

    def __str__(self) -> str:
        return self.words


class Text:
    """Words, settings, commands and nested texts, in order.

    Attributes:
        otherwise: shown instead of this text if the reader cannot use a setting or command that is directly in it.
    """

    __slots__ = ("otherwise", "parts")

    def __init__(self, *parts: str | Setting | Command | Text, otherwise: str = "") -> None:
        self.parts = parts
        self.otherwise = otherwise

    def __str__(self) -> str:
        return "".join(map(str, self.parts))

    def __repr__(self) -> str:
        return f"Text({str(self)!r})"

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Text) and (self.parts, self.otherwise) == (other.parts, other.otherwise)

    def __hash__(self) -> int:
        return hash(self.parts)

    @classmethod
    def join(cls, separator: str, settings: Iterable[Setting]) -> Text:
        """Return settings with a separator between them."""
        return cls(*[part for setting in settings for part in (separator, setting)][1:])

    def without_terminal(self, has_setting: Callable[[Setting], bool]) -> Iterator[str | Setting]:
        """Yield the words and settings for a reader who cannot run commands, and has only some of the settings."""
        if any(
            isinstance(part, Command) or (isinstance(part, Setting) and not has_setting(part)) for part in self.parts
        ):
            yield self.otherwise
            return
        for part in self.parts:
            if isinstance(part, Text):
                yield from part.without_terminal(has_setting)
            elif not isinstance(part, Command):
                yield part

    def worded(self, word: Callable[[Setting], str]) -> str:
        """Return the whole text, with other words for its settings."""
        words = (
            part.worded(word) if isinstance(part, Text) else word(part) if isinstance(part, Setting) else str(part)
            for part in self.parts
        )
        return "".join(words)

    def plain(self) -> str:
        """Return the text for a reader who has none of its settings and commands."""
        return "".join(map(str, self.without_terminal(lambda _: False)))

    def with_setting_renamed(self, old: str, new: str) -> Text:
        """Return the text with another name for one of its settings."""

        def rename(part: str | Setting | Command | Text) -> str | Setting | Command | Text:
            if isinstance(part, Text):
                return part.with_setting_renamed(old, new)
            return part._replace(name=new) if isinstance(part, Setting) and part.name == old else part

        return Text(*map(rename, self.parts), otherwise=self.otherwise)
