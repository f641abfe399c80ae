# A StatefulSet, because its volume outlives it.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: raftify-archiver
spec:
  serviceName: raftify
  podManagementPolicy: Parallel # so that an update also replaces a pod that is not ready
  selector:
    matchLabels: {app: raftify-archiver}
  template:
    metadata:
      labels: {app: raftify-archiver}
      annotations:
        prometheus.io/scrape: "true"
        prometheus.io/port: "8001"
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: archiver
          command: [raftify_cli]
          args: [archive, run, $(ARCHIVE), --keep, 7d, --http, "0.0.0.0:8001"]
          image: localhost/raftify:local
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          envFrom:
            - configMapRef: {name: raftify}
            - secretRef: {name: raftify-s3, optional: true}
          env:
            - {name: RAFTIFY_TLS_CERT, value: /etc/raftify/tls/cert.pem}
            - {name: RAFTIFY_TLS_KEY, value: /etc/raftify/tls/key.pem}
            - {name: RAFTIFY_TLS_CA, value: /etc/raftify/tls/ca.pem}
          ports:
            - {name: http, containerPort: 8001}
          readinessProbe:
            httpGet: {path: /readyz, port: http}
            timeoutSeconds: 3
          livenessProbe:
            httpGet: {path: /healthz, port: http}
            timeoutSeconds: 5
            failureThreshold: 12
          resources:
            requests: {cpu: 100m, memory: 512Mi}
            limits: {memory: 512Mi}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: tmp, mountPath: /tmp}
            - {name: tls, mountPath: /etc/raftify/tls, readOnly: true}
      volumes:
        - {name: tmp, emptyDir: {}}
        - {name: tls, secret: {secretName: raftify-backup, defaultMode: 0440}}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 30Gi}
