# Keeps the volumes mounted while neither the nodes nor the archiver run, so that you can restore the archive.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
patches:
  - target: {kind: StatefulSet}
    patch: |
      - {op: add, path: /spec/template/spec/containers/0/command, value: [sleep, infinity]}
      - {op: remove, path: /spec/template/spec/containers/0/args}
      - {op: remove, path: /spec/template/spec/containers/0/readinessProbe}
      - {op: remove, path: /spec/template/spec/containers/0/livenessProbe}
      - {op: add, path: /spec/template/spec/terminationGracePeriodSeconds, value: 1}
