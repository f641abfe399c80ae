# See docs/operations/containers.md.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: raftify-kit
resources: [../base]
# components: [../restore]
images:
  - name: localhost/raftify
    newName: localhost/raftify # your registry and repository
    newTag: local
# To scale, change the count, minAvailable (one less than the count) and RAFTIFY_SERVE_PEERS together.
replicas:
  - {name: raftify, count: 3}
patches:
  - target: {kind: PodDisruptionBudget}
    patch: |
      - {op: replace, path: /spec/minAvailable, value: 2}
generatorOptions:
  disableNameSuffixHash: true # a new node id or secret must not restart the healthy pods
configMapGenerator:
  - name: raftify
    literals:
      - ARCHIVE=/data/archive # the archiver's volume, or s3://BUCKET/PREFIX
      - RAFTIFY_SERVE_SQL=false
      - RAFTIFY_SERVE_PEERS=1=raftify-0.raftify.raftify-kit.svc:7001,2=raftify-1.raftify.raftify-kit.svc:7001,3=raftify-2.raftify.raftify-kit.svc:7001
      - RAFTIFY_ENDPOINTS=raftify-0.raftify.raftify-kit.svc:7001,raftify-1.raftify.raftify-kit.svc:7001,raftify-2.raftify.raftify-kit.svc:7001
secretGenerator:
  - name: raftify-secret
    files: [credentials/secret]
  - name: raftify-archiver-token
    files: [token=credentials/archiver-token]
