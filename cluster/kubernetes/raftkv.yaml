# Three members that keep their data and their names: kubectl apply -f cluster/kubernetes/raftkv.yaml
# Only before the first installation: kubectl create configmap raftkv-token --from-literal token=A_UNIQUE_NAME
# Clients: raftkv:2379. To add members, raise `replicas`. FIRST_MEMBERS stays as it is.
apiVersion: v1
kind: Service
metadata:
  name: raftkv
  labels: {app: raftkv}
spec:
  selector: {app: raftkv}
  ports:
    - {name: clients, port: 2379}
---
# Members find each other by name before they are ready: they become ready together.
apiVersion: v1
kind: Service
metadata:
  name: raftkv-peers
  labels: {app: raftkv}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: raftkv}
  ports:
    - {name: clients, port: 2379}
    - {name: peers, port: 2380}
---
# Draining hosts evicts only one member at a time.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: raftkv
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: raftkv}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: raftkv
  labels: {app: raftkv}
spec:
  serviceName: raftkv-peers
  replicas: 3
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app: raftkv}
  template:
    metadata:
      labels: {app: raftkv}
    spec:
      enableServiceLinks: false
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: 30
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {app: raftkv}
      containers:
        - name: raftkv
          image: raftkv
          imagePullPolicy: IfNotPresent
          env:
            - name: POD
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            # Tells installations apart. It must never change: a pod that loses its volume finds its cluster by it.
            - name: RAFTKV_INITIAL_CLUSTER_TOKEN
              valueFrom: {configMapKeyRef: {name: raftkv-token, key: token, optional: true}}
            - {name: FIRST_MEMBERS, value: "3"}
            - {name: RAFTKV_DATA_DIR, value: /var/lib/raftkv/data}
            - {name: RAFTKV_LISTEN_CLIENT_URLS, value: "http://0.0.0.0:2379"}
            - {name: RAFTKV_LISTEN_PEER_URLS, value: "http://0.0.0.0:2380"}
            # Keep one day of history, or less if the store is almost full.
            - {name: RAFTKV_AUTO_COMPACTION_RETENTION, value: "24"}
            - {name: RAFTKV_LIMIT_HISTORY, value: "true"}
          command: [/bin/sh, -ec]
          args:
            - |
              members= endpoints= one=0
              while [ "$one" -lt "$FIRST_MEMBERS" ]; do
                members="$members${members:+,}raftkv-$one=http://raftkv-$one.raftkv-peers:2380"
                endpoints="$endpoints${endpoints:+,}http://raftkv-$one.raftkv-peers:2379"
                one=$((one + 1))
              done
              # The first pods create the cluster, and later ones join it. Pods with data ignore both flags.
              if [ "${POD##*-}" -lt "$FIRST_MEMBERS" ]; then
                set -- --initial-cluster "$members"
              else
                set -- --join "$endpoints"
              fi
              exec raftkv serve --name "$POD" --initial-advertise-peer-urls "http://$POD.raftkv-peers:2380" \
                --advertise-client-urls "http://$POD.raftkv-peers.$NAMESPACE.svc:2379" "$@"
          ports:
            - {name: clients, containerPort: 2379}
            - {name: peers, containerPort: 2380}
          # Kubernetes removes a pod from the Service while it stops the pod. Accept connections until that is done.
          lifecycle:
            preStop:
              exec: {command: [sleep, "5"]}
          # A member with a large database starts slowly.
          startupProbe:
            httpGet: {path: /livez, port: clients}
            periodSeconds: 5
            failureThreshold: 120
          # Checks only this member, so that it is not restarted while it waits for the others.
          livenessProbe:
            httpGet: {path: /livez, port: clients}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: clients}
            periodSeconds: 5
            timeoutSeconds: 5
          resources:
            requests: {cpu: 500m, memory: 512Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/raftkv}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - name: tmp
          emptyDir: {}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 8Gi}
