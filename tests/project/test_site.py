"""The manual's site builds without a broken link or anchor, is complete, and loads nothing from elsewhere."""

import html
import json
import re
import subprocess
import sys
from pathlib import Path

import markdown
import pytest
from manual.commonmark import adapt
from manual.markup import to_markdown
from markdown_it import MarkdownIt

import ledgerd
from ledgerd.carrier.service.account_api.api.extension import SETTLEMENT_API
from ledgerd.node.api.openapi import openapi_document
from tests.interface.snapshot import all_commands
from tests.kits.manual import DOCS
from tests.kits.project_files import ROOT


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The build is strict: it fails on a broken link or anchor, and on a page that the navigation lacks."""
    directory = tmp_path_factory.mktemp("site")
    command = [sys.executable, "-m", "mkdocs", "build", "--site-dir", directory]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return directory


def headings(page: Path) -> set[str]:
    found = re.findall(r"<h\d[^>]*>(.*?)<a [^>]*class=\"headerlink\"", page.read_text(), re.DOTALL)
    return {html.unescape(re.sub(r"<[^>]+>", "", heading)).strip() for heading in found}


@pytest.mark.slow
def test_pages_load_no_external_resources(site: Path) -> None:
    pages = {page: page.read_text() for page in site.rglob("*.html")}
    assert len(pages) > 100
    outside = re.compile(r'<(?:script|link|img|iframe)\b[^>]*\b(?:src|href)="(?:\w+:)?//[^"]*')
    assert {match for text in pages.values() for match in outside.findall(text)} == set()
    # The theme fetches Mermaid from a public server for a diagram on a page that has not loaded it.
    assert [page for page, text in pages.items() if 'class="mermaid"' in text and 'mermaid.js"' not in text] == []


@pytest.mark.slow
def test_the_reference_has_every_command_route_and_client_class(site: Path) -> None:
    documented = set().union(*map(headings, (site / "reference").glob("*.html")))
    hidden = tuple(f"{words} " for words, command in all_commands() if command.hidden or "TARGET" in words)
    commands = {words for words, _ in all_commands() if not f"{words} ".startswith(hidden)}
    paths = json.loads(openapi_document(SETTLEMENT_API))["paths"]
    routes = {f"{method.upper()} {path}" for path in paths for method in paths[path] if method != "parameters"}
    assert {*commands, *routes, *ledgerd.__all__} - documented == set()


@pytest.mark.parametrize(
    "text",
    [
        "Steps:\n1. one\n2. two\n",
        "- outer\n  - inner\n    continued\n- next\n",
        "1. Type this:\n\n       ledgerd --dev\n\n   Then wait.\n2. Done.\n",
        "| a | b |\n|---|---|\n| `x\\|y` | x \\| y |\n",
    ],
    ids=["list after text", "nested list", "code in a list", "bar in a table"],
)
def test_the_site_renders_markdown_as_repository_browsers_do(text: str) -> None:
    rendered = markdown.markdown(adapt(text), extensions=["tables"]), MarkdownIt().enable("table").render(text)
    on_site, in_repository = (re.sub(r"</?p>|\s", "", page) for page in rendered)
    assert on_site == in_repository


def test_help_texts_become_markdown() -> None:
    text = 'a | <b> with --data, ``x|y``;\n  see docs/operate/keys.md, "Change a node key".'
    assert to_markdown(text, DOCS / "reference" / "page.md") == (
        r"a \| &lt;b> with `--data`, `x\|y`; see [Change a node key](../operate/keys.md#change-a-node-key)."
    )
