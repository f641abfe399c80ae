apiVersion: v1
kind: Service
metadata:
  name: raftify
spec:
  clusterIP: None # gives each pod a DNS name
  publishNotReadyAddresses: true # nodes must find each other before they are ready
  selector: {app: raftify}
  ports:
    - {name: raft, port: 7001}
    - {name: http, port: 8001}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: raftify
spec:
  minAvailable: 2 # maxUnavailable would follow `replicas`, even if that fell below the number of voters
  selector:
    matchLabels: {app: raftify}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: raftify
spec:
  serviceName: raftify
  replicas: 3
  podManagementPolicy: Parallel # otherwise the first pod would wait for the others forever
  # Kubernetes' own rolling update deletes a pod even while another one is down, so ../apply.sh replaces the pods.
  updateStrategy: {type: OnDelete, rollingUpdate: null}
  selector:
    matchLabels: {app: raftify}
  template:
    metadata:
      labels: {app: raftify}
      annotations:
        prometheus.io/scrape: "true"
        prometheus.io/port: "8001"
    spec:
      terminationGracePeriodSeconds: 60 # includes the final snapshot
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app: raftify}
      containers:
        - name: raftify
          args: [serve, --config, /etc/raftify/config/node.toml]
          image: localhost/raftify:local
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          envFrom:
            - configMapRef: {name: raftify}
          env:
            - {name: RAFTIFY_SECRET_FILE, value: /etc/raftify/credentials/secret}
          ports:
            - {name: raft, containerPort: 7001}
            - {name: http, containerPort: 8001}
          readinessProbe:
            httpGet: {path: /readyz, port: http}
            timeoutSeconds: 3
          livenessProbe:
            httpGet: {path: /healthz, port: http}
            timeoutSeconds: 5
            failureThreshold: 12
          resources:
            requests: {cpu: 500m, memory: 2Gi}
            limits: {memory: 2Gi}
          volumeMounts: # ../certificates replaces the first mount and the first volume
            - {name: credentials, mountPath: /etc/raftify/credentials, readOnly: true}
            - {name: data, mountPath: /data}
            - {name: tmp, mountPath: /tmp}
            - {name: config, mountPath: /etc/raftify/config, readOnly: true}
      volumes:
        - {name: credentials, secret: {secretName: raftify-secret, defaultMode: 0440}}
        - {name: tmp, emptyDir: {}}
        - {name: config, configMap: {name: raftify-file}}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 10Gi}
