"""What MkDocs needs beyond mkdocs.yml: navigation, generated pages, files from outside docs/, and diagrams."""

import os
import re
import sys
from collections.abc import Iterator
from pathlib import Path

from mkdocs.config.defaults import MkDocsConfig
from mkdocs.structure.files import File, Files
from mkdocs.structure.pages import Page
from mkdocs.utils import get_relative_url

from ledgerd.carrier.service.account_api.api.extension import SETTLEMENT_API

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

import ledgerd
from ledgerd.carrier.app.gateway import service_document
from ledgerd.node.api.openapi import openapi_document
from manual.commands import PROGRAMS, program_page
from manual.commonmark import adapt
from manual.http_api import http_api_page
from manual.markup import DOCS, ROOT
from manual.metrics import with_metric_tables

LINK = re.compile(r"\[(?P<text>[^\]]*)\]\((?P<path>[^)#:\s]+)(?P<anchor>#[^)]*)?\)")
ENTRY = re.compile(r"^- \[(.+?)\]\((.+?)\)", re.MULTILINE)
"""The title and the link of a page in an index."""
OWN_INDEXES = {"Develop": "develop", "Specification": "spec", "Decision records": "adr"}
"""The sections that docs/README.md does not list, with their directories."""
PROJECT = "project"
"""The site's directory for files of the repository that are outside docs/."""
MERMAID = ROOT / "node_modules" / "@mermaid-js" / "tiny" / "dist" / "mermaid.tiny.js"
MERMAID_URI = "assets/javascripts/mermaid.js"
DIAGRAM = '<pre class="mermaid">'
STYLE_URI = "assets/stylesheets/manual.css"


def on_files(files: Files, config: MkDocsConfig) -> Files:
    """Add the generated pages and the files that pages link to, and make the navigation."""
    for path in _linked_project_files():
        files.append(File.generated(config, _uri_of(path), abs_src_path=str(path)))
    generated = dict(_generated_pages())
    for uri, text in generated.items():
        files.append(File.generated(config, uri, content=text))
    files.append(File.generated(config, STYLE_URI, abs_src_path=str(Path(__file__).with_name("manual.css"))))
    config.extra_css.append(STYLE_URI)
    if MERMAID.exists():
        files.append(File.generated(config, MERMAID_URI, abs_src_path=str(MERMAID)))
    config.nav = _navigation([*generated, *(_uri_of(page) for page in sorted(DOCS.glob("*/*.md")))])
    return files


def on_page_markdown(markdown: str, page: Page, **_: object) -> str:
    """Point links at where the site has their targets."""
    if page.file.abs_src_path is None:
        return adapt(markdown)
    source, directory = Path(page.file.abs_src_path), Path(page.file.src_uri).parent
    relinked = LINK.sub(lambda link: _relink(link, source, directory), with_metric_tables(markdown, source))
    return adapt(relinked)


def on_page_content(html: str, page: Page, **_: object) -> str:
    """Give pages with diagrams the site's copy of Mermaid: without one, the theme would load it from elsewhere."""
    if DIAGRAM not in html:
        return html
    if not MERMAID.exists():
        return html.replace(DIAGRAM, "<pre>")
    return f'{html}<script src="{get_relative_url(MERMAID_URI, page.url)}"></script>'


def _generated_pages() -> Iterator[tuple[str, str]]:
    for program in PROGRAMS:
        uri = f"reference/{program}.md"
        yield uri, program_page(program, DOCS / uri)
    uri = "reference/http-api.md"
    yield uri, http_api_page("HTTP API reference", openapi_document(SETTLEMENT_API), DOCS / uri)
    uri = "reference/service-api.md"
    yield uri, http_api_page("Service API reference", service_document(), DOCS / uri)
    names = sorted(ledgerd.__all__, key=lambda name: (name != "Client", name != "AsyncClient"))
    introduction = "Import these names from `ledgerd`. [The Python client](../develop/client.md) has examples."
    blocks = ["# Python client reference", introduction, *(f"::: ledgerd.{name}" for name in names)]
    yield "reference/python-client.md", "\n\n".join(blocks)


def _navigation(pages: list[str]) -> list[object]:
    """Return the sections of the indexes. Pages that they do not list follow the others of their directory."""
    contents = DOCS / "README.md"
    sections = {text.partition("\n")[0]: _entries(text, contents) for text in contents.read_text().split("\n## ")[1:]}
    for title, directory in OWN_INDEXES.items():
        index = DOCS / directory / "README.md"
        sections[title] = {_uri_of(index): "Contents"} | _entries(index.read_text(), index)
    all_listed = {uri for listed in sections.values() for uri in listed}
    unlisted = [uri for uri in pages if uri not in all_listed]
    navigation: list[object] = [{"Contents": contents.name}]
    for title, listed in sections.items():
        others = [uri for uri in unlisted if Path(uri).parent == Path(next(iter(listed))).parent]
        navigation.append({title: [*({name: uri} for uri, name in listed.items()), *others]})
    return navigation


def _entries(text: str, index: Path) -> dict[str, str]:
    """Return the title of each page that a part of an index lists, by its address."""
    return {_uri_of(_target(link, index)): title for title, link in ENTRY.findall(text)}


def _linked_project_files() -> list[Path]:
    """Return the files outside docs/ that can be reached from the manual by links."""
    remaining, found = list(DOCS.rglob("*.md")), set()
    while remaining:
        page = remaining.pop()
        for link in LINK.finditer(page.read_text()):
            target = _target(link["path"], page)
            if target.is_file() and not target.is_relative_to(DOCS) and target not in found:
                found.add(target)
                remaining += [target] if target.suffix == ".md" else []
    return sorted(found)


def _relink(link: re.Match[str], source: Path, directory: Path) -> str:
    target = _target(link["path"], source)
    if target.is_file():
        return f"[{link['text']}]({os.path.relpath(_uri_of(target), directory)}{link['anchor'] or ''})"
    # The site cannot list a directory. A broken link stays, for MkDocs to report.
    return link["text"] if target.is_dir() else link[0]


def _target(link: str, page: Path) -> Path:
    target = (page.parent / link).resolve()
    return target / "README.md" if (target / "README.md").is_file() else target


def _uri_of(path: Path) -> str:
    return str(path.relative_to(DOCS) if path.is_relative_to(DOCS) else PROJECT / path.relative_to(ROOT))
