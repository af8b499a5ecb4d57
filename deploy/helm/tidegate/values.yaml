# The defaults match deploy/kubernetes: three instances in front of the pods of the EMQX operator.

# Deployment, or DaemonSet for a tier of one instance per (edge) node.
kind: Deployment
# Not for DaemonSet, and not with autoscaling.
replicas: 3

image:
  # The image of a release, or one that you have built with scripts/build-image.sh and pushed to your registry.
  repository: tidegate
  # Default: the chart's appVersion.
  tag: ""
  # "sha256:...". It replaces the tag.
  digest: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

brokers:
  # The name of a headless Service, or any DNS name with an address for each broker: "mosquitto", "emqx-headless.mqtt". It replaces
  # selector and discover.
  name: ""
  # The pods of the brokers. {} is apps.emqx.io/instance: emqx, the EMQX operator's with a resource that is called emqx. With
  # EMQX's own Helm chart: app.kubernetes.io/name: emqx and app.kubernetes.io/instance: the name of its release. With the operator
  # and replicants: apps.emqx.io/instance: emqx and apps.emqx.io/db-role: replicant, so that core nodes get no clients.
  selector: {}
  # MQTT, and HTTP for probes ("http" below).
  port: 1883
  httpPort: 18083
  # DNS name of the brokers, if they are not pods of this namespace: "dns+a://emqx.example:1883",
  # "dns+srv://_mqtt._tcp.emqx.example". The chart then creates no Service and no egress rule for the selector.
  discover: ""
  # off, v1, v2. EMQX needs the same setting: listeners.tcp.default.proxy_protocol = true. "" is v2, but off with name.
  proxyProtocol: ""
  # tcp, mqtt, http. "" is http, which asks EMQX's API. With name, "" is tcp, or mqtt if settings.pools.emqx.health has a username.
  # Give mqtt that login, because a broker may block an address whose logins fail.
  probe: ""
  # Maximum number of connections per broker, for the whole tier. Set it below max_connections of the broker's listener. 0: no limit.
  maxConnections: 0
  # Prefix of the topics of the probe that notices a split cluster, such as tidegate/probe; "" for none. If the brokers require a login,
  # set username and password in settings.pools.emqx.health.
  routingTopic: ""
  # With routingTopic: after this time, 3m for EMQX, the clients of a broker that is cut off are moved. "": they stay.
  emptyCutOffAfter: ""
  # A Secret whose emqx.token is an API key of EMQX, as KEY:SECRET, with the scopes monitoring and cluster_operations. With it, the clients
  # of a pod that EMQX's operator evacuates are moved first, which keeps their wills if settings has goodbye.hold. It also gives a pod with
  # a high CPU load fewer new clients, so it needs outlier.degrade, which is on by default.
  apiKeySecret: ""
  # The time after which those clients are moved. "" is 5s with apiKeySecret, and otherwise they stay. Without an API key, a node that
  # gives away some clients in a rebalance is emptied, too.
  emptyEvacuatingAfter: ""

tls:
  # A second listener, for MQTT over TLS, with this Secret of type kubernetes.io/tls; "" for none. A renewed Secret is
  # used as soon as the kubelet has written it into the pods.
  secretName: tidegate-tls

# A Certificate of cert-manager, which keeps the Secret above.
certificate:
  enabled: false
  # {name: letsencrypt, kind: ClusterIssuer}
  issuerRef: {}
  dnsNames: []

# A Secret with gossip.keys and admin.token.
secretName: tidegate
# Also accept read.token of that Secret, which can change nothing, for a Prometheus that you set up yourself. podMonitor and
# serviceMonitor always use that token.
readToken: false
# `helm install` creates the Secrets tidegate and tidegate-tls (self-signed) if they are used and missing. It never creates one with
# another name. Nothing else creates, changes or deletes them: not an upgrade, a rollback, an uninstall or `helm template`.
createSecrets: true

# Maximum number of client connections per instance. It must fit the memory limit in resources below: on 96 cores, 1Gi
# holds 50000 with TLS and buffers for slow downloads. Raise the memory request to what your clients take.
maxConnections: 50000
# Connections that a drain closes per second. A stop closes faster if it would miss its deadline: by default above 49000 connections,
# or above 25000 with a hold of 30s. To keep to the rate, set terminationGracePeriodSeconds to 26 s + maxConnections / drainRate,
# plus any goodbye.hold.
drainRate: 1000

# Any keys of the configuration. They replace the generated ones, and null removes one. Listeners are a map by name.
#   settings:
#     log: {format: json}
#     goodbye: {hold: 30s}    # holds Last Wills back in a rollout; docs/wills.md lists what that costs
#     pools: {emqx: {affinity: client-id}}
#     listeners: {mqtts: {tls: {min_version: "1.3"}}}
# values-mtls.yaml is an example with client certificates.
settings: {}
# `helm upgrade` first runs `tidegate check` in a Job, and changes nothing if that fails. Turn it off if the same upgrade creates
# something that extraVolumes or env refer to, or if an injector writes files into the pods. With that of Vault, it is skipped.
checkBeforeUpgrade: true
# The whole configuration in TOML, instead of the one generated from the values above. ${POD_IP} is set. The probes need
# [admin] with bind = "0.0.0.0:9090" and token_file = "/etc/tidegate/secrets/admin.token".
config: ""
# Appended to the generated configuration, which has [admin], [dns], [limits], [drain], [cluster], [[listeners]] mqtt and
# mqtts, and [pools.emqx] with health: other tables, such as [log], [pools.emqx.outlier], one more pool or listener (whose
# port goes into service.extraPorts).
extraConfig: ""

service:
  # Required. ClusterIP: only clients in the cluster. NodePort or LoadBalancer: others, too, so let the brokers demand a login first.
  type: ""
  # Local keeps the client's address; nodes without an instance get no clients.
  externalTrafficPolicy: Local
  annotations: {}
  labels: {}
  loadBalancerClass: ""
  loadBalancerSourceRanges: []
  ipFamilies: []
  ipFamilyPolicy: ""
  # 0: no plain MQTT. That removes the listener mqtt, and its port in the Service, the pods and the NetworkPolicy.
  mqttPort: 1883
  mqttsPort: 8883
  # By the name of the port: {mqtt: 31883}. Kubernetes chooses the others.
  nodePorts: {}
  # For further listeners: [{name: dashboard, port: 18083, containerPort: 18083}]
  extraPorts: []

# Set it if the pods have an IPv6 address as their only or first one. The instances then listen on IPv6 instead of IPv4.
ipv6: false

# Runs the instances on the nodes' addresses, for clients that use DNS round-robin over nodes. A NetworkPolicy does not
# apply to such pods: block UDP 7946 from outside. The admin API then uses loopback, unless a monitor needs it.
hostNetwork: false

# Replaces the strategy of the Deployment, or the updateStrategy of the DaemonSet.
strategy: {}

disruptionBudget:
  # Not for DaemonSet: draining a node ignores its pods.
  enabled: true
  maxUnavailable: 1

networkPolicy:
  enabled: true
  # Peers that can connect to the admin API, besides the kubelet. Restrict this to Prometheus, and to brokers with a preStop hook.
  adminFrom:
    - namespaceSelector: {}

autoscaling:
  # Scales by CPU. Scaling in closes connections at drain.rate, so it is slow.
  enabled: false
  minReplicas: 3
  maxReplicas: 10
  targetCPUUtilizationPercentage: 60

# For the Prometheus operator: one of the two monitors, and the alerts. The Secret needs read.token.
# By default, kube-prometheus-stack only loads them with `labels: {release: NAME}`, where NAME is its own Helm release.
podMonitor:
  enabled: false
  labels: {}
  interval: 15s
serviceMonitor:
  enabled: false
  labels: {}
  interval: 15s
prometheusRule:
  enabled: false
  labels: {}
  # The URL under which your copy of tidegate's repository shows the directory docs. The alerts then have a runbook_url.
  manualUrl: ""
# A ConfigMap with the dashboard, for Grafana's sidecar.
dashboard:
  enabled: false
  labels: {grafana_dashboard: "1"}
  annotations: {}

# No CPU limit: throttling delays all clients of an instance at once.
resources:
  requests: {cpu: 500m, memory: 256Mi}
  limits: {memory: 1Gi}

# Longer than drain.delay and drain.timeout together.
terminationGracePeriodSeconds: 75

# As in a container and a pod. The configuration can use a variable as ${NAME}.
env: []
envFrom: []
extraVolumes: []
extraVolumeMounts: []
# Merged into the chart's own, which meet the Pod Security Standard "restricted". null removes a key.
podSecurityContext: {}
securityContext: {}
serviceAccountName: ""

podAnnotations: {}
podLabels: {}
nodeSelector: {}
tolerations: []
affinity: {}
priorityClassName: ""
