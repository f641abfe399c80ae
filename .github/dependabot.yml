version: 2
updates:
  - package-ecosystem: cargo
    directories: [/, /fuzz]
    schedule:
      interval: monthly
    groups:
      crates:
        update-types: [minor, patch]

  # Security updates only. `make lock` does the routine ones.
  - package-ecosystem: pip
    directories: [/tests, /packaging, /packaging/audit, /packaging/site, /deploy, /deploy/django]
    schedule:
      interval: monthly
    open-pull-requests-limit: 0

  - package-ecosystem: github-actions
    directory: /
    schedule:
      interval: monthly
    groups:
      actions:
        patterns: ["*"]
