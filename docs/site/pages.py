"""Usage: pages.py WORK_DIRECTORY

Writes the input of Sphinx to WORK_DIRECTORY/pages: the manual, every file of the repository that it links to, the API
references, and the navigation, which comes from the lists in the index pages.
"""

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import http_api
import python_api

ROOT = Path(__file__).resolve().parents[2]
DOCS = ROOT / "docs"
INDEX = DOCS / "README.md"
# The section of the index to which the site adds the API references.
REFERENCE_SECTION = "Reference"
# The paragraph that sends readers of the Markdown to the site.
API_NOTE = r"The references of the HTTP.*(\n.+)*"
IMAGES = {".png", ".svg"}
# Files that a reader uses, and does not only read.
DOWNLOADS = {".csv", ".ipynb", ".java", ".json", ".py", ".sh", ".tf", ".yaml", ".yml"}
LANGUAGES = {".java": "java", ".py": "python", ".rs": "rust", ".tf": "hcl", ".yaml": "yaml", ".yml": "yaml"}
# Matches code too, so that nothing inside it is taken for a link.
LINK = re.compile(
    r"""(?P<ticks>`+)(?s:.*?)(?P=ticks)
      | (?P<start>\]\(|<img\ src=")(?P<path>[^\s:#)"]+)(?P<anchor>\#[^\s)]*)?(?=[)"])""",
    re.VERBOSE,
)


def resolve(page: Path, link: str) -> Path:
    """The target of a link. As on GitHub, a directory stands for its README."""
    target = (page.parent / link).resolve()
    if not (target.exists() and target.is_relative_to(ROOT)):
        sys.exit(f"{page.relative_to(ROOT)} links to {link}, which is not in the repository")
    return target / "README.md" if (target / "README.md").exists() else target


def location(file: Path) -> Path:
    """The path of a file's page or image in the site."""
    if file == INDEX:
        return Path("index.md")
    path = file.relative_to(DOCS) if DOCS in file.parents else "repository" / file.relative_to(ROOT)
    return path if file.suffix in {".md", *IMAGES} else Path(f"{path}.md")


def navigation() -> dict[Path, dict[str, list[str]]]:
    """The entries of each index page by heading. A README below docs/ adds the unlisted pages of its own folder."""
    indexes: dict[Path, dict[str, list[str]]] = {}
    listed = {INDEX}
    for index in [INDEX, *sorted(DOCS.glob("*/README.md"))]:
        sections = indexes[index] = {}
        for heading, text in re.findall(r"(?ms)^#+ (.*?)$(.*?)(?=^#|\Z)", index.read_text()):
            items = "\n".join(re.findall(r"(?m)^[-| ].*", text))
            for page in (resolve(index, link["path"]) for link in LINK.finditer(items) if link["path"]):
                if page.suffix == ".md" and page not in listed and (index == INDEX or page.parent == index.parent):
                    listed.add(page)
                    sections.setdefault(heading, []).append(f"/{location(page)}")
    if unlisted := [str(page.relative_to(ROOT)) for page in sorted(DOCS.rglob("*.md")) if page not in listed]:
        sys.exit(f"List these pages in docs/README.md, or in the README.md of their folder: {', '.join(unlisted)}")
    return indexes


def toctree(caption: str, entries: list[str]) -> str:
    return "\n".join(["\n```{toctree}", ":hidden:", f":caption: {caption}\n", *entries, "```\n"])


def as_markdown(file: Path) -> str:
    """A page as it is, a directory as a list of its files, and any other file as a code block."""
    if file.suffix == ".md":
        # A page that has no entry in the navigation is an orphan to Sphinx.
        return file.read_text() if DOCS in file.parents else f"---\norphan: true\n---\n{file.read_text()}"
    start = f"---\norphan: true\nnosearch: true\n---\n# `{file.relative_to(ROOT)}`\n\n"
    if file.is_dir():
        names = subprocess.check_output(["git", "ls-files"], cwd=file, text=True).splitlines()
        return start + "".join(f"- [`{name}`]({file.name}/{name})\n" for name in names)
    fence = "`" * 8
    start += f"{{download}}`Download this file <{file.name}>`\n\n" if file.suffix in DOWNLOADS else ""
    return f"{start}{fence}{LANGUAGES.get(file.suffix, 'text')}\n{file.read_text()}\n{fence}\n"


def copy_with_links(file: Path, output: Path) -> None:
    """Copies a file to its location, and then everything that it links to."""
    destination = output / location(file)
    if destination.exists():
        return
    destination.parent.mkdir(parents=True, exist_ok=True)
    if file.suffix in IMAGES:
        shutil.copy(file, destination)
        return
    if file.suffix in DOWNLOADS:
        shutil.copy(file, destination.parent)
    targets = []

    def relink(link: re.Match[str]) -> str:
        if not link["path"]:
            return link[0]
        targets.append(target := resolve(file, link["path"]))
        anchor = link["anchor"] if link["anchor"] and target.suffix == ".md" else ""
        return link["start"] + os.path.relpath(output / location(target), destination.parent) + anchor

    destination.write_text(LINK.sub(relink, as_markdown(file)))
    for target in targets:
        copy_with_links(target, output)


def api_pages(extra: Path) -> dict[str, str]:
    """The pages that only the site has, by name. Javadoc and rustdoc are sites of their own, in `extra`."""
    python = python_api.pages(ROOT / "python/package")
    links = [
        "[HTTP API](http.md), from the OpenAPI document that a node serves at `/openapi.json`",
        "Python: " + ", ".join(f"[{name}](python-{name}.md)" for name in python),
        '<a href="java/index.html">Java API</a> (Javadoc)',
        '<a href="rust/stoa_client/index.html">Rust API</a> (rustdoc)'
        if (extra / "api/rust").exists()
        else "Rust API: run `cargo doc --open --no-deps --package stoa-client` in a checkout",
    ]
    pages = {"http": http_api.page(DOCS / "site/openapi.json")} | {f"python-{name}": python[name] for name in python}
    index = "# API references\n\n" + "".join(f"- {link}\n" for link in links) + toctree("APIs", list(pages))
    return pages | {"index": index}


def main(work: Path) -> None:
    output = work / "pages"
    indexes = navigation()
    indexes[INDEX][REFERENCE_SECTION].append("/api/index.md")
    copy_with_links(INDEX, output)
    for index, sections in indexes.items():
        page = output / location(index)
        text = page.read_text()
        if index == INDEX:
            text, count = re.subn(API_NOTE, "See also the [HTTP, Python, Java and Rust APIs](api/index.md).", text)
            assert count == 1, "docs/README.md has no paragraph that matches API_NOTE"
        page.write_text(text + "".join(toctree(heading, entries) for heading, entries in sections.items()))
    (output / "api").mkdir()
    for name, text in api_pages(work / "extra").items():
        (output / f"api/{name}.md").write_text(text)


if __name__ == "__main__":
    main(Path(sys.argv[1]))
