# The documentation site. Build it with `make docs`.
site_name: raftify_ffi
site_description: An embeddable Raft library for Python's asyncio and for C
site_dir: target/site

# A page that is not listed here is added to the end of its folder's section.
nav:
  - Start:
      - index.md
      - tutorial.md
      - how-it-works.md
      - choosing.md
      - guides/raftify-py.md
      - guides/coming-from.md
  - Replicate a class:
      - guides/objects.md
      - guides/embedding.md
      - guides/types.md
      - guides/parts.md
      - guides/tables.md
      - guides/versions.md
      - guides/testing-your-store.md
  - Bytes, clients and C:
      - guides/stores.md
      - guides/clients.md
      - operations/web-servers.md
      - guides/c.md
  - Guarantees:
      - reference/guarantees.md
      - reference/performance.md
      - reference/activation-costs.md
  - Run in production:
      - Deploy:
          - operations/deploy.md
          - operations/containers.md
          - operations/custom-image.md
          - operations/tls.md
      - Monitor:
          - operations/monitoring.md
          - operations/metrics.md
      - Maintain:
          - operations/upgrading.md
          - operations/upgrading-older.md
          - operations/membership.md
          - operations/failover.md
          - operations/memory.md
          - operations/quota.md
          - guides/scaling.md
      - Recover:
          - operations/troubleshooting.md
          - operations/recovery.md
          - operations/continuous-backup.md
          - operations/verify.md
  - Built on top:
      - Coordinate processes:
          - kit/kit.md
          - kit/locks.md
          - kit/queues.md
          - kit/timers.md
          - kit/dicts.md
          - kit/rate-limits.md
          - kit/channels.md
      - Use SQL:
          - guides/sqlite.md
          - guides/sql-shell.md
          - guides/sqlalchemy.md
          - guides/sql-transactions.md
          - guides/sql-local-reads.md
          - guides/sql-functions.md
          - guides/sql-limits.md
      - Connect a framework:
          - integrations/django-three-machines.md
          - integrations/django-database.md
          - integrations/django.md
          - integrations/celery.md
          - integrations/apscheduler.md
          - integrations/limits.md
  - Reference:
      - Python API:
          - reference/api/node.md
          - reference/api/state-machines.md
          - reference/api/clients.md
          - reference/api/config.md
          - reference/api/kit.md
          - reference/api/sqlite.md
          - reference/api/dbapi.md
          - reference/api/testing.md
          - reference/api/raftify-py.md
      - reference/errors.md
      - reference/events.md
      - reference/cli.md
      - reference/settings.md
      - reference/metrics.md
      - reference/quota.md
      - reference/glossary.md
  - Internals:
      - internals/architecture.md
      - internals/decisions.md
      - internals/rules.md
      - internals/simulator.md
      - internals/wire-format.md
      - internals/disk-format.md
      - internals/objects-format.md
      - internals/sql-pages.md
      - internals/older-releases.md
      - internals/archive.md
      - Contributing:
          - contributing/changes.md
          - contributing/deep-tests.md
          - contributing/releasing.md

# `mkdocs build --strict` fails on each of these warnings.
validation:
  omitted_files: warn
  absolute_links: warn
  unrecognized_links: warn
  anchors: warn

hooks:
  - packaging/site/navigation.py
  - packaging/site/repository_links.py
  - packaging/site/reference.py

theme:
  name: material
  font: false # system fonts, so that the site loads nothing from other hosts
  features:
    - content.code.copy
    - navigation.footer
    - navigation.sections
    - navigation.tabs
    - search.highlight
    - toc.follow
  palette:
    - media: "(prefers-color-scheme: light)"
      scheme: default
    - media: "(prefers-color-scheme: dark)"
      scheme: slate

extra:
  generator: false

markdown_extensions:
  - admonition
  - pymdownx.highlight
  - pymdownx.superfences
  - toc:
      permalink: true
      toc_depth: 3
      # The same anchors as on a Git host.
      slugify: !!python/object/apply:pymdownx.slugs.slugify { kwds: { case: lower } }

plugins:
  - search:
      # Punctuation separates words, so that a search for "propose" finds `raft.propose(…)`.
      separator: '[\s\-,.:;()\[\]"`/=]+'
  - mkdocstrings:
      handlers:
        python:
          paths: [.]
          options:
            allow_inspection: false
            extensions: [griffe_sphinx]
            docstring_style: google
            docstring_section_style: list
            filters: ["!^_"]
            line_length: 76
            members_order: source
            separate_signature: true
            show_attribute_values: false
            show_if_no_docstring: true
            show_root_full_path: false
            show_root_heading: true
            show_signature_annotations: true
            show_source: false
            show_symbol_type_heading: true
            signature_crossrefs: true
