# Keeps the volumes mounted while no node runs, so that you can restore a backup into them.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources: [pod.yaml]
patches:
  - target: {kind: StatefulSet, name: raftify}
    patch: |
      - {op: add, path: /spec/template/spec/containers/0/command, value: [sleep, infinity]}
      - {op: remove, path: /spec/template/spec/containers/0/args}
      - {op: remove, path: /spec/template/spec/containers/0/readinessProbe}
      - {op: remove, path: /spec/template/spec/containers/0/livenessProbe}
      - {op: replace, path: /spec/template/spec/terminationGracePeriodSeconds, value: 1}
