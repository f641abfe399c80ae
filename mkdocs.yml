# The documentation site. Build it with `make docs`.
site_name: raftify_ffi
site_description: An embeddable Raft library for Python's asyncio and for C
site_dir: target/site

# A page that is not listed here is added to the end of its folder's section.
nav:
  - Manual:
      - index.md
      - 1. Is it the right tool?: choosing.md
      - 2. Install: install.md
      - 3. Tutorial: tutorial.md
      - 4. How it works: how-it-works.md
      - 5. Write a class: classes.md
      - 6. Put it in an application: applications.md
      - 7. Test it: testing.md
      - 8. Change it: versions.md
      - 9. Bytes and C: bytes-and-c.md
      - 10. Deploy: deploy.md
      - 11. Maintain: maintain.md
      - 12. Guarantees: guarantees.md
  - Add-ons:
      - Change stored data:
          - guides/changing-fields.md
          - guides/datastore-migrations.md
      - Deterministic state machines:
          - guides/deterministic-classes.md
          - guides/class-versions.md
          - guides/byte-stores.md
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
      - Secure a cluster:
          - guides/secrets.md
          - guides/certificates.md
      - Operate a cluster:
          - operations/membership.md
          - operations/divergence.md
          - operations/containers.md
          - operations/custom-image.md
          - operations/continuous-backup.md
      - Recipes:
          - guides/embedding-recipes.md
          - guides/deployment-recipes.md
          - guides/scaling.md
      - Migrate:
          - guides/raftify-py.md
          - guides/coming-from.md
  - Look-up pages:
      - reference/troubleshooting.md
      - Limits and rare cases:
          - reference/limits.md
          - reference/limits/classes.md
          - reference/limits/models.md
          - reference/limits/datastores.md
          - reference/limits/datastore-releases.md
          - reference/limits/embedding.md
          - reference/limits/versions.md
          - reference/limits/bytes-and-c.md
          - reference/limits/production.md
          - reference/limits/tls.md
          - reference/limits/disks-and-memory.md
          - reference/limits/failover.md
          - reference/limits/recovery.md
      - Python API:
          - reference/api/node.md
          - reference/api/state-machines.md
          - reference/api/clients.md
          - reference/api/blocking.md
          - reference/api/config.md
          - reference/api/kit.md
          - reference/api/sqlite.md
          - reference/api/dbapi.md
          - reference/api/testing.md
          - reference/api/raftify-py.md
      - reference/errors.md
      - reference/events.md
      - reference/cli.md
      - reference/table-command.md
      - reference/settings.md
      - reference/metrics.md
      - reference/quota.md
      - reference/upgrade-notes.md
      - reference/older-data.md
      - reference/call-format.md
      - reference/performance.md
      - reference/glossary.md
  - Internals:
      - internals/index.md
      - internals/architecture.md
      - internals/decisions.md
      - internals/rules.md
      - internals/simulator.md
      - internals/wire-format.md
      - internals/disk-format.md
      - internals/objects-format.md
      - internals/sql-pages.md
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
