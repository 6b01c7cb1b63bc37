# The manual as a static site: ./scripts/docs builds it. The navigation is the list in docs/README.md.
site_name: ledgerd
site_description: The manual of ledgerd, a shared ledger of call detail records
site_dir: build/site
use_directory_urls: false # pages can be opened as files
strict: true
validation:
  omitted_files: warn
  absolute_links: warn
  unrecognized_links: warn
  anchors: warn
not_in_nav: |
  adr/0*.md
  project/
hooks:
  - scripts/manual/mkdocs_hooks.py
watch:
  - scripts/manual

theme:
  name: material
  font: false # the default fonts come from another site
  features:
    - content.code.copy
    - navigation.footer
    - navigation.tabs
    - navigation.top
    - search.highlight
  palette:
    - media: "(prefers-color-scheme: light)"
      scheme: default
    - media: "(prefers-color-scheme: dark)"
      scheme: slate

markdown_extensions:
  - pymdownx.highlight
  - pymdownx.superfences:
      custom_fences:
        - name: mermaid
          class: mermaid
          format: !!python/name:pymdownx.superfences.fence_code_format
  - sane_lists
  - tables
  - toc:
      permalink: true
      toc_depth: 3
      slugify: !!python/object/apply:pymdownx.slugs.slugify # the anchors that repository browsers make
        kwds:
          case: lower

plugins:
  - search
  - mkdocstrings:
      enable_inventory: false
      handlers:
        python:
          options:
            docstring_style: google
            filters: ["!^_"]
            inherited_members: true
            members_order: source
            merge_init_into_class: true
            separate_signature: true
            show_labels: false
            show_root_full_path: false
            show_root_heading: true
            show_signature_annotations: true
            show_source: false
