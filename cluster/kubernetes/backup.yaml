# The continuous backup of the cluster in raftkv.yaml. It needs a login, and the address of the archive:
#
#   kubectl exec raftkv-0 -- raftkv login create backup --role raftkv-backup > backup.login
#   kubectl create secret generic raftkv-backup-login --from-file backup.login
#   kubectl create secret generic raftkv-backup --from-literal ARCHIVE=s3://BUCKET/NAME \
#       --from-literal AWS_ACCESS_KEY_ID=... --from-literal AWS_SECRET_ACCESS_KEY=... --from-literal AWS_REGION=...
#
# Every entry of the secret raftkv-backup becomes a variable, such as AWS_ENDPOINT_URL.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: raftkv-backup
  labels: {app: raftkv-backup}
spec:
  # During an update, the old and the new pod share the archive.
  replicas: 1
  selector:
    matchLabels: {app: raftkv-backup}
  template:
    metadata:
      labels: {app: raftkv-backup}
    spec:
      enableServiceLinks: false
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: 30
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: backup
          image: raftkv
          imagePullPolicy: IfNotPresent
          envFrom:
            - secretRef: {name: raftkv-backup}
          env:
            - name: NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            - {name: RAFTKV_LOGIN, value: /etc/raftkv/backup.login}
            - name: RAFTKV_ENDPOINTS
              value: raftkv-0.raftkv-peers.$(NAMESPACE).svc:2379,raftkv-1.raftkv-peers.$(NAMESPACE).svc:2379,raftkv-2.raftkv-peers.$(NAMESPACE).svc:2379
          command: [raftkv, backup, run, $(ARCHIVE), --work-dir, /var/lib/raftkv/standby]
          # Twice the memory of a member.
          resources:
            requests: {cpu: 500m, memory: 2Gi}
            limits: {memory: 2Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: work, mountPath: /var/lib/raftkv}
            - {name: tmp, mountPath: /tmp}
            - {name: login, mountPath: /etc/raftkv, readOnly: true}
      volumes:
        # A new pod restores the standby from the archive. Entries that wait for the archive are lost with the pod.
        - name: work
          emptyDir: {}
        - name: tmp
          emptyDir: {}
        - name: login
          secret: {secretName: raftkv-backup-login, defaultMode: 0440}
