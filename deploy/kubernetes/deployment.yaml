# A Deployment, because instances need no stable names. For a tier on host networking, with one instance per edge node,
# use a DaemonSet with the same pod template, `hostNetwork: true` and no replicas.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: tidegate
  labels: &labels
    app.kubernetes.io/name: tidegate
spec:
  replicas: 3
  selector:
    matchLabels: *labels
  strategy:
    rollingUpdate:
      # Start all new pods first, if the nodes have room: clients of an old pod then reconnect to a new one, not to another old one.
      maxSurge: 100%
      maxUnavailable: 0
  # Gives a new pod time to get its share of clients before the next old pod closes its connections.
  minReadySeconds: 10
  template:
    metadata:
      labels: *labels
      annotations: {kubectl.kubernetes.io/default-container: tidegate}
    spec:
      # Longer than drain.delay and drain.timeout together.
      terminationGracePeriodSeconds: 75
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        # The group that can read the secrets below.
        fsGroup: 65532
        seccompProfile: {type: RuntimeDefault}
        sysctls:
          # A safe sysctl. Each connection to a broker needs a local port; the default range has 28 thousand per broker.
          - {name: net.ipv4.ip_local_port_range, value: "10240 65535"}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: *labels
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: *labels
      initContainers:
        # While it runs, Kubernetes publishes the pod's address. Otherwise the first instances would look up the name of the seeds
        # before it exists, and CoreDNS would repeat that answer for 30 s.
        - name: wait-for-dns
          image: tidegate
          imagePullPolicy: IfNotPresent
          args: [version]
          terminationMessagePolicy: FallbackToLogsOnError
          env: &env
            - name: POD_IP
              valueFrom:
                fieldRef: {fieldPath: status.podIP}
            # Commands in `kubectl exec` need no options.
            - {name: TIDEGATE_CONFIG, value: /etc/tidegate/config/tidegate.toml}
            - {name: TIDEGATE_TOKEN_FILE, value: /etc/tidegate/secrets/admin.token}
          securityContext: &security
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          # No CPU limit: throttling delays all clients of an instance at once. See "Sizing" in docs/operations.md.
          resources: &resources
            requests: {cpu: 500m, memory: 256Mi}
            limits: {memory: 1Gi}
          volumeMounts: &mounts
            - {name: state, mountPath: /var/lib/tidegate}
            - {name: config, mountPath: /etc/tidegate/config, readOnly: true}
            - {name: secrets, mountPath: /etc/tidegate/secrets, readOnly: true}
            - {name: tls, mountPath: /etc/tidegate/tls, readOnly: true}
      containers:
        - name: tidegate
          image: tidegate
          imagePullPolicy: IfNotPresent
          args: [run, -c, /etc/tidegate/config/tidegate.toml]
          terminationMessagePolicy: FallbackToLogsOnError
          env: *env
          ports:
            - {name: mqtt, containerPort: 1883}
            - {name: mqtts, containerPort: 8883}
            - {name: admin, containerPort: 9090}
            - {name: gossip, containerPort: 7946, protocol: UDP}
          securityContext: *security
          # 503 during a drain, when Kubernetes has already removed the pod, and while no broker is up.
          readinessProbe:
            httpGet: {path: /readyz, port: admin}
            periodSeconds: 2
            timeoutSeconds: 3
            failureThreshold: 3
          # The admin thread answers even if the data path is busy. Unavailable brokers do not cause a restart, and neither
          # does a flood on the admin API: for a probe, it closes a connection that has sent no valid token.
          livenessProbe:
            httpGet: {path: /healthz, port: admin}
            periodSeconds: 10
            timeoutSeconds: 10
            failureThreshold: 6
          resources: *resources
          volumeMounts: *mounts
      volumes:
        - name: config
          configMap: {name: tidegate}
        # Keeps drains when the container restarts, even after a power failure of all nodes. A new pod gets them from the other members.
        - name: state
          emptyDir: {sizeLimit: 16Mi}
        - name: secrets
          secret: {secretName: tidegate, defaultMode: 0440}
        - name: tls
          secret: {secretName: tidegate-tls, defaultMode: 0440}
