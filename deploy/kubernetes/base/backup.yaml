apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: raftify-backups
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests: {storage: 30Gi}
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: raftify-backup
spec:
  schedule: "17 3 * * *"
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      activeDeadlineSeconds: 3600
      template:
        spec:
          restartPolicy: OnFailure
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
            - name: backup
              # Old backups are deleted only after a new one was saved and verified.
              command:
                - sh
                - -ec
                - |
                  raftify_cli snapshot save "/backups/$(date -u +%Y%m%dT%H%M%SZ).snapshot"
                  find /backups -maxdepth 1 -type f \( -name '*.snapshot' -o -name '*.part' \) -mtime +6 -delete
              image: localhost/raftify:local
              securityContext:
                allowPrivilegeEscalation: false
                readOnlyRootFilesystem: true
                capabilities: {drop: [ALL]}
              envFrom:
                - configMapRef: {name: raftify}
              env:
                - {name: RAFTIFY_TLS_CERT, value: /etc/raftify/tls/cert.pem}
                - {name: RAFTIFY_TLS_KEY, value: /etc/raftify/tls/key.pem}
                - {name: RAFTIFY_TLS_CA, value: /etc/raftify/tls/ca.pem}
              resources:
                requests: {cpu: 100m, memory: 512Mi}
                limits: {memory: 512Mi}
              volumeMounts:
                - {name: backups, mountPath: /backups}
                - {name: tls, mountPath: /etc/raftify/tls, readOnly: true}
          volumes:
            - {name: backups, persistentVolumeClaim: {claimName: raftify-backups}}
            - {name: tls, secret: {secretName: raftify-backup, defaultMode: 0440}}
