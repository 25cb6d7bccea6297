"""The Sphinx configuration. `build` runs Sphinx on the pages that `pages.py` has prepared."""

import gc
from functools import cache
from typing import Any
from unittest.mock import patch

# By default, half of the build time goes to garbage collection.
gc.set_threshold(1_000_000)

project = "Stoa"
extensions = ["myst_parser", "sphinx_copybutton"]

# Read Markdown as GitHub does.
myst_heading_anchors = 6
myst_enable_extensions = ["html_image", "tasklist"]
smartquotes = False
highlight_language = "text"
# Examples with placeholders are not valid in their language. Sphinx highlights them as far as it can.
suppress_warnings = ["misc.highlighting_failure"]

maximum_signature_line_length = 80
toc_object_entries_show_parents = "hide"
copybutton_exclude = ".gp, .go"  # The prompts and output of `console` blocks.

html_theme = "furo"
html_title = "Stoa documentation"
html_static_path = ["static"]
html_css_files = ["site.css"]
html_js_files = ["site.js"]
html_search_scorer = __file__.replace("conf.py", "search_scorer.js")
html_copy_source = False
html_show_copyright = False
html_use_index = False


def setup(app: Any) -> None:
    """Speeds up the navigation. For each page, Sphinx would copy the sections of all pages, and then discard them."""

    @cache
    def titles() -> dict[str, Any]:
        contents = {page: tree.deepcopy() for page, tree in app.env.tocs.items()}
        for page, tree in contents.items():
            if page not in app.env.toctree_includes:
                for title in tree:
                    del title[1:]
        return contents

    def use_titles(app: Any, page: str, template: str, context: dict[str, Any], document: Any) -> None:
        context["toctree"] = patch.object(app.env, "tocs", titles())(context["toctree"])

    app.connect("html-page-context", use_titles, priority=400)  # Before the theme's handler.
