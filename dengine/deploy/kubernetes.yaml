# Runs dengine on Kubernetes 1.27 or later:
#
#     <<secret>>  #if secure
#     kubectl apply -f kubernetes.yaml
#     kubectl rollout status statefulset/<<name>>
#
# Wait until all pods are ready before you apply a change: a rolling update deletes a pod even if
# another one is down, and ignores the disruption budget.
#
# Clients in the same namespace connect to <<scheme>>://<<name>>:<<http>>.
# They need ca.crt and a token: kubectl exec <<name>>-1 -- dengine token new NAME --read  #if secure
# The ports require no authentication. Restrict access with a NetworkPolicy.  #if open
#  #if etcd
# etcd clients in the same namespace connect to <<scheme>>://<<name>>:<<etcd>>.  #if etcd
# Those in others use <<name>>.NAMESPACE.svc, and must not switch to the names in the member list,  #if etcd
# which do not resolve there. For Patroni, set `use_proxies: true` under `etcd3`.  #if etcd

apiVersion: v1
kind: ConfigMap
metadata:
  name: "<<name>>"
  labels: {app.kubernetes.io/name: dengine, app.kubernetes.io/instance: "<<name>>"}
data:
  node.toml: |
<<settings>>
---
apiVersion: v1
kind: Service                       # for clients: routes to any ready node
metadata:
  name: "<<name>>"
  labels: {app.kubernetes.io/name: dengine, app.kubernetes.io/instance: "<<name>>"}
spec:
  selector: {app.kubernetes.io/name: dengine, app.kubernetes.io/instance: "<<name>>"}
  ports:
    - {name: http, port: <<http>>, targetPort: http}
    - {name: etcd, port: <<etcd>>, targetPort: etcd}  #if etcd
---
apiVersion: v1
kind: Service                       # for peers: gives each node a stable DNS name
metadata:
  name: <<name>>-nodes
  labels: {app.kubernetes.io/name: dengine, app.kubernetes.io/instance: "<<name>>"}
spec:
  clusterIP: None
  publishNotReadyAddresses: true    # nodes must find each other before any is ready
  selector: {app.kubernetes.io/name: dengine, app.kubernetes.io/instance: "<<name>>"}
  ports:
    - {name: raft, port: <<raft>>, targetPort: raft}
    - {name: health, port: <<health>>, targetPort: health}
---
apiVersion: policy/v1
kind: PodDisruptionBudget           # drain one node at a time, to keep a quorum
metadata:
  name: "<<name>>"
  labels: {app.kubernetes.io/name: dengine, app.kubernetes.io/instance: "<<name>>"}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: dengine, app.kubernetes.io/instance: "<<name>>"}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: "<<name>>"
  labels: {app.kubernetes.io/name: dengine, app.kubernetes.io/instance: "<<name>>"}
spec:
  replicas: <<count>>               # raising this does not add members to the cluster
  ordinals: {start: 1}              # <<name>>-1 is node 1
  serviceName: <<name>>-nodes
  podManagementPolicy: Parallel     # no pod is ready alone, so OrderedReady would wait forever
  minReadySeconds: 10               # let a node catch up before the next one is updated
  selector:
    matchLabels: {app.kubernetes.io/name: dengine, app.kubernetes.io/instance: "<<name>>"}
  template:
    metadata:
      labels: {app.kubernetes.io/name: dengine, app.kubernetes.io/instance: "<<name>>"}
    spec:
      terminationGracePeriodSeconds: 30     # for preStop, and up to 20 s for the node to stop
      automountServiceAccountToken: false
      enableServiceLinks: false     # or Kubernetes would inject DENGINE_* variables
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
        sysctls: [{name: net.ipv4.ip_unprivileged_port_start, value: "0"}]  #if privileged
      topologySpreadConstraints:    # one node per machine, if there are enough machines
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app.kubernetes.io/name: dengine, app.kubernetes.io/instance: "<<name>>"}
      containers:
        - name: dengine
          image: "<<image>>"
          args: [serve, --config-path, /etc/dengine/node.toml, --node-id, hostname]
          env:                      # for `kubectl exec <<name>>-1 -- dengine ...`
            - {name: DENGINE_ENDPOINT, value: "<<scheme>>://127.0.0.1:<<http>>"}
            - {name: DENGINE_HEALTH, value: "<<scheme>>://127.0.0.1:<<health>>"}
            - {name: DENGINE_CA, value: /etc/dengine-tls/ca.crt}  #if secure
            - {name: DENGINE_TOKEN_FILE, value: /var/lib/dengine/admin.token}  #if secure
          ports:
            - {name: http, containerPort: <<http>>}
            - {name: raft, containerPort: <<raft>>}
            - {name: health, containerPort: <<health>>}
            - {name: etcd, containerPort: <<etcd>>}  #if etcd
          startupProbe:             # allow up to an hour to replay a long log
            httpGet: {path: /health, port: health, scheme: <<SCHEME>>}
            periodSeconds: 5
            failureThreshold: 720
          livenessProbe:            # five minutes, as a restart would wait for the same slow disk
            httpGet: {path: /health, port: health, scheme: <<SCHEME>>}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 30
          readinessProbe:
            httpGet: {path: /ready, port: health, scheme: <<SCHEME>>}
            periodSeconds: 2
            # DNS serves a pod's old address for 30 s. If pods were replaced faster, two new ones
            # could not find each other when the third stops.
            initialDelaySeconds: 15
          lifecycle:                # keep serving until the Service stops sending connections
            preStop: {exec: {command: [sleep, "5"]}}    # the built-in action needs Kubernetes 1.30
          resources:                # all keys and values are in memory
            requests: {cpu: 250m, memory: 512Mi}
            # With `limits: {memory: 512Mi}`, a node refuses new data before it would be killed.
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: settings, mountPath: /etc/dengine, readOnly: true}
            - {name: tls, mountPath: /etc/dengine-tls, readOnly: true}  #if secure
            - {name: data, mountPath: /var/lib/dengine}
      volumes:
        - name: settings
          configMap: {name: "<<name>>"}
        - name: tls                 # a changed Secret is picked up without a restart  #if secure
          secret: {secretName: <<name>>-tls, defaultMode: 288}  # mode 440  #if secure
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 10Gi}
