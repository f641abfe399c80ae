apiVersion: v1
kind: Pod
metadata:
  name: raftify-restore
spec:
  terminationGracePeriodSeconds: 1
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
    - name: restore
      command: [sleep, infinity]
      image: localhost/raftify:local
      securityContext:
        allowPrivilegeEscalation: false
        readOnlyRootFilesystem: true
        capabilities: {drop: [ALL]}
      envFrom:
        - configMapRef: {name: raftify}
      resources:
        requests: {cpu: 100m, memory: 512Mi}
        limits: {memory: 512Mi}
      volumeMounts:
        - {name: backups, mountPath: /backups}
  volumes:
    - {name: backups, persistentVolumeClaim: {claimName: raftify-backups}}
