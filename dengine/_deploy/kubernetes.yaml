# dengine in Kubernetes, 1.27 or later:
#
#     <<secret>>  #if secure
#     kubectl apply -f kubernetes.yaml
#     kubectl rollout status statefulset/<<name>>
#
# Programs in the same namespace use <<scheme>>://<<name>>:<<http>>.
# They need ca.crt and a token: kubectl exec <<name>>-1 -- dengine token new NAME --read  #if secure
# The ports are open to all who reach them: let a NetworkPolicy keep others away.  #if open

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
kind: Service                       # for programs: any node that is ready
metadata:
  name: "<<name>>"
  labels: {app.kubernetes.io/name: dengine, app.kubernetes.io/instance: "<<name>>"}
spec:
  selector: {app.kubernetes.io/name: dengine, app.kubernetes.io/instance: "<<name>>"}
  ports:
    - {name: http, port: <<http>>, targetPort: http}
---
apiVersion: v1
kind: Service                       # for the nodes: a name that stays for each of them
metadata:
  name: <<name>>-nodes
  labels: {app.kubernetes.io/name: dengine, app.kubernetes.io/instance: "<<name>>"}
spec:
  clusterIP: None
  publishNotReadyAddresses: true    # they have to find each other before any of them is ready
  selector: {app.kubernetes.io/name: dengine, app.kubernetes.io/instance: "<<name>>"}
  ports:
    - {name: raft, port: <<raft>>, targetPort: raft}
    - {name: health, port: <<health>>, targetPort: health}
---
apiVersion: policy/v1
kind: PodDisruptionBudget           # a drain takes one node at a time: the others are a majority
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
  replicas: <<count>>               # a higher number alone adds no member to the cluster
  ordinals: {start: 1}              # <<name>>-1 is node 1
  serviceName: <<name>>-nodes
  podManagementPolicy: Parallel     # the cluster begins when all its nodes are up
  minReadySeconds: 10               # for a node to catch up before the next one is updated
  selector:
    matchLabels: {app.kubernetes.io/name: dengine, app.kubernetes.io/instance: "<<name>>"}
  template:
    metadata:
      labels: {app.kubernetes.io/name: dengine, app.kubernetes.io/instance: "<<name>>"}
    spec:
      terminationGracePeriodSeconds: 30     # to answer what is under way and hand over the lead
      automountServiceAccountToken: false
      enableServiceLinks: false     # else Kubernetes sets variables that begin with the same name
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
        sysctls: [{name: net.ipv4.ip_unprivileged_port_start, value: "0"}]  #if privileged
      topologySpreadConstraints:    # each on a machine of its own, if there are as many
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
          startupProbe:             # up to an hour to read a long log
            httpGet: {path: /health, port: health, scheme: <<SCHEME>>}
            periodSeconds: 5
            failureThreshold: 720
          livenessProbe:            # five minutes: a new start would wait for the same slow disk
            httpGet: {path: /health, port: health, scheme: <<SCHEME>>}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 30
          readinessProbe:
            httpGet: {path: /ready, port: health, scheme: <<SCHEME>>}
            periodSeconds: 2
          resources:                # all keys and values are in memory
            requests: {cpu: 250m, memory: 512Mi}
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
