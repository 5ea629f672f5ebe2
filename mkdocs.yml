# SPDX-License-Identifier: GPL-3.0-or-later
# For `./dev docs`. The menu comes from docs/README.md and the indexes that it links to.
site_name: ctdbpy
site_dir: build/site
strict: true
use_directory_urls: false
theme:
  name: readthedocs
  highlightjs: false  # it would be loaded from another site
extra_css: [site.css]
plugins: [search]
hooks: [packaging/mkdocs_hooks.py]
exclude_docs: /man/
validation:
  absolute_links: warn
  unrecognized_links: warn
  anchors: warn
  nav:
    omitted_files: ignore  # tests/tidy checks the index
