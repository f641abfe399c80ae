# Uses certificates instead of a secret. See docs/guides/certificates.md.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
patches:
  - target: {kind: StatefulSet}
    patch: |
      - op: replace
        path: /spec/template/spec/containers/0/env
        value:
          - {name: RAFTIFY_TLS_CERT, value: /etc/raftify/tls/cert.pem}
          - {name: RAFTIFY_TLS_KEY, value: /etc/raftify/tls/key.pem}
          - {name: RAFTIFY_TLS_CA, value: /etc/raftify/tls/ca.pem}
          - {name: RAFTIFY_TLS_REQUIRE_ROLE, value: "true"}
      - op: replace
        path: /spec/template/spec/containers/0/volumeMounts/0
        value: {name: tls, mountPath: /etc/raftify/tls, readOnly: true}
  - target: {kind: StatefulSet, name: raftify}
    patch: |
      - op: replace
        path: /spec/template/spec/volumes/0
        value: {name: tls, secret: {secretName: raftify-node, defaultMode: 0440}}
  - target: {kind: StatefulSet, name: raftify-archiver}
    patch: |
      - op: replace
        path: /spec/template/spec/volumes/0
        value: {name: tls, secret: {secretName: raftify-backup, defaultMode: 0440}}
