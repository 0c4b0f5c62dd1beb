# `make site` builds the documentation into build/site. pages.py adds the top-level pages and the
# source files that pages link to.

site_name: dengine
site_description: A strongly consistent key-value store for Python, embedded or as three nodes
copyright: dengine, Apache-2.0
docs_dir: ../docs
site_dir: ../build/site
strict: true
hooks: [pages.py]

# tests/project/test_site.py checks that every page in docs/ is listed here.
nav:
  - Home: index.md
  - Manual:
      - Contents: manual.md
      - Start:
          - install.md
          - quickstart.md
          - concepts.md
          - tutorial.md
          - Examples: examples/index.md
      - guarantees.md
      - Guides:
          - python.md
          - processes.md
          - values.md
          - moving-data.md
          - ranges.md
          - transactions.md
          - watches.md
          - locks.md
          - machines.md
          - frameworks.md
          - embedding.md
          - pytest.md
          - http.md
          - Generated clients: examples/clients/index.md
      - Operations:
          - production.md
          - deploy.md
          - proxies.md
          - security.md
          - monitoring.md
          - members.md
          - backup.md
          - undo.md
          - upgrading.md
          - troubleshooting.md
      - Choosing:
          - comparison.md
          - etcd.md
          - benchmarks.md
  - Reference:
      - Python API: reference/python.md
      - Command line: reference/cli.md
      - Settings: reference/settings.md
      - HTTP routes: reference/routes.md
      - etcd port: reference/etcd.md
      - Errors: reference/errors.md
      - Metrics: reference/metrics.md
      - Edge cases: reference/edge-cases.md
      - Changelog: changelog.md
      - Security policy: policy.md
  - Internals:
      - contributing.md
      - internals/architecture.md
      - internals/extending.md
      - internals/formats.md
      - internals/decisions.md
      - internals/testing.md
      - internals/benchmarks.md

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
  font: false               # use system fonts, so that nothing is fetched from other sites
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
  - offline                 # makes search work from file:// URLs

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
