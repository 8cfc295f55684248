"""Sphinx's settings for `make docs`. tools/make_site.py collects the pages, and then runs Sphinx."""

from pathlib import Path

from pygments.lexers.special import TextLexer
from sphinx.highlighting import lexer_classes

from pyminuteman import __version__

project = "pyminuteman"
release = __version__
extensions = ["myst_parser", "sphinx.ext.autodoc", "site_docstrings"]

# The pages are written for GitHub, so headings have its anchors, and neither text nor blocks are reinterpreted.
myst_heading_anchors = 6
highlight_language = "none"
smartquotes = False
lexer_classes["hcl"] = TextLexer  # the lexer of that name knows only Terraform's blocks, and fails on Nomad's

default_role = "literal"
autodoc_member_order = "bysource"
add_module_names = False
python_maximum_signature_line_length = 80
toc_object_entries_show_parents = "hide"

html_theme = "furo"
html_title = f"{project} {release}"
html_copy_source = False
html_show_copyright = False
html_show_search_summary = False  # a page that was opened as a file may not fetch the excerpts
html_search_scorer = str(Path(__file__).parents[1] / "tools/site_search.js")
