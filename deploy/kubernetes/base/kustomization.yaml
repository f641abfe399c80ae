apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [nodes.yaml, archiver.yaml]
configMapGenerator:
  - name: raftify-file
    files: [node.toml]
