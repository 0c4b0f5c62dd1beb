# The documentation as a site: `make site` builds it into build/site. The pages are docs/*.md as they
# are, those of the top folder, and the files that they link to; pages.py makes them fit.

site_name: dengine
site_description: A strongly consistent key-value store for Python, embedded or as three nodes
copyright: dengine, Apache-2.0
docs_dir: ../docs
site_dir: ../build/site
strict: true
hooks: [pages.py]

# A new page of docs/ belongs into one of the four parts: tests/project/test_site.py compares them.
nav:
  - Tutorial:
      - Start: index.md
      - tutorial.md
      - Examples: examples/index.md
  - How-to:
      - Use it:
          - ranges.md
          - transactions.md
          - leases.md
          - watches.md
          - locks.md
          - machines.md
          - etcd.md
          - pysyncobj.md
      - Run it:
          - install.md
          - run.md
          - security.md
          - members.md
          - backup.md
          - trouble.md
          - upgrading.md
  - Reference:
      - python.md
      - http.md
      - configuration.md
      - formats.md
      - glossary.md
      - Changes: changelog.md
      - Security policy: policy.md
  - Explanation:
      - comparison.md
      - architecture.md
      - decisions.md
      - performance.md
      - testing.md

validation:
  nav:
    omitted_files: warn
    not_found: warn
    absolute_links: warn
  links:
    not_found: warn
    anchors: warn
    absolute_links: warn
    unrecognized_links: warn

theme:
  name: material
  font: false               # those of the reader's system: nothing is fetched from elsewhere
  icon:
    logo: material/database-outline
  favicon: assets/favicon.svg
  features:
    - navigation.tabs
    - navigation.sections
    - navigation.top
    - navigation.footer
    - toc.follow
    - search.highlight
    - search.suggest
    - content.code.copy
  palette:
    - media: "(prefers-color-scheme: light)"
      scheme: default
      primary: indigo
      toggle: {icon: material/weather-night, name: Dark}
    - media: "(prefers-color-scheme: dark)"
      scheme: slate
      primary: indigo
      toggle: {icon: material/weather-sunny, name: Light}

plugins:
  - search
  - offline                 # the search also works where the pages are opened as files

extra:
  generator: false
  polyfills: [assets/iframe-worker.js]
extra_css: [assets/wide.css]

markdown_extensions:
  - tables
  - sane_lists
  - pymdownx.superfences
  - pymdownx.highlight
  - toc:
      permalink: true
      toc_depth: 3
      slugify: !!python/object/apply:pymdownx.slugs.slugify {kwds: {case: lower}}
