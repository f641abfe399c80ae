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
            - {name: RAFTIFY_ACCESS_TOKEN_FILE, value: /etc/raftify/credentials/token}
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
          volumeMounts: # ../certificates replaces the first mount and the first volume
            - {name: credentials, mountPath: /etc/raftify/credentials, readOnly: true}
            - {name: data, mountPath: /data}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - {name: credentials, secret: {secretName: raftify-archiver-token, defaultMode: 0440}}
        - {name: tmp, emptyDir: {}}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 30Gi}
