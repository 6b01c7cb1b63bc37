"""Reads a configuration of Kamailio or OpenSIPS as its preprocessor does, with includes and conditionals."""

import re
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from ledgerd.agent.discovery.source import ScriptLine, read_config

INCLUDE_DEPTH_MAX: Final = 5

_MODPARAM: Final = re.compile(r'modparam\(\s*"([^"]+)"\s*,\s*"([^"]+)"\s*,\s*("(?:[^"\\]|\\.)*"|\w+)\s*\)')
_DIRECTIVE: Final = re.compile(r"#!(define|trydef|redefine|ifdef|ifndef|ifexp|else|endif)\b\s*(\w*)\s*(.*)")
_INCLUDE: Final = re.compile(r'(?:#!)?(include_file|import_file)\s+"([^"]+)"')
_LOADMODULE: Final = re.compile(r'loadmodule\s*\(?\s*"(?:[^"]*/)?(\w+)(?:\.so)?"')
_COMMENT: Final = re.compile(r'("(?:[^"\\\n]|\\.)*")|/\*.*?\*/|(?://|#(?!!))[^\n]*', re.DOTALL)


@dataclass(slots=True)
class ProxyScript:
    """The active lines of a configuration and of the files that it includes, in the order in which they are read."""

    lines: list[ScriptLine] = field(default_factory=list)
    defines: dict[str, str] = field(default_factory=dict)
    missing_files: list[Path] = field(default_factory=list)
    """Required includes that do not exist."""

    @classmethod
    def read(cls, path: Path) -> ProxyScript:
        """Read a configuration. Raises ConfigError if a file cannot be read."""
        script = cls()
        script._add_file(path, 0)
        return script

    @property
    def text(self) -> str:
        """The lines without definitions."""
        return "\n".join(line.text for line in self.lines if not line.text.startswith("#!"))

    def value(self, word: str) -> str:
        """Return a literal or the value of a defined name, without quotes. One name may be defined as another."""
        for _ in self.defines:
            if word not in self.defines:
                break
            word = self.defines[word]
        return word.strip('"')

    def setting(self, name: str) -> str:
        """Return the value of a defined name, or an empty string."""
        return self.value(name) if name in self.defines else ""

    def module_parameters(self) -> dict[tuple[str, str], str]:
        """Return the last value of each parameter, by module and name."""
        return {
            (module, name): self.value(value)
            for modules, name, value in _MODPARAM.findall(self.text)
            for module in modules.split("|")
        }

    def _add_file(self, path: Path, depth: int) -> None:
        text = _COMMENT.sub(lambda match: match[1] or "\n" * match[0].count("\n"), read_config(path))
        conditions: list[bool] = []
        for number, content in enumerate(text.split("\n"), 1):
            line = ScriptLine(path, number, content.strip())
            if directive := _DIRECTIVE.match(line.text):
                self._apply_directive(directive, line, conditions)
            elif line.text and all(conditions):
                self._add_line(line, depth)

    def _apply_directive(self, directive: re.Match[str], line: ScriptLine, conditions: list[bool]) -> None:
        word, name, value = directive.groups()
        if word in {"ifdef", "ifndef"}:
            conditions.append((name in self.defines) == (word == "ifdef"))
        elif word == "ifexp":
            # Expressions are not evaluated: the first branch is assumed.
            conditions.append(True)
        elif word == "else" and conditions:
            conditions[-1] = not conditions[-1]
        elif word == "endif" and conditions:
            conditions.pop()
        elif all(conditions) and (word != "trydef" or name not in self.defines):
            self.defines[name] = value.strip()
            self.lines.append(line)

    def _add_line(self, line: ScriptLine, depth: int) -> None:
        included = _INCLUDE.match(line.text)
        if not included:
            self.defines |= {f"MOD_{module}": "" for module in _LOADMODULE.findall(line.text)}
            self.lines.append(line)
            return
        file = line.file.parent / included[2]
        if not file.is_file():
            self.missing_files += [file] if included[1] == "include_file" else []
        elif depth < INCLUDE_DEPTH_MAX:
            self._add_file(file, depth + 1)
