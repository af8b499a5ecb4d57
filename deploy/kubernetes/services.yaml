# The Service for clients.
apiVersion: v1
kind: Service
metadata:
  name: tidegate
  labels: {app.kubernetes.io/name: tidegate}
spec:
  # Kubernetes refuses this Service until you name its type, here or by the patch in kustomization.yaml. Without the line, it would
  # turn an existing Service into ClusterIP.
  # ClusterIP: only clients in the cluster. NodePort or LoadBalancer: others, too, so let the brokers demand a login first.
  type: CHOOSE-A-TYPE
  # Keeps the client's address. Nodes without an instance get no clients. Remove it for ClusterIP.
  externalTrafficPolicy: Local
  selector: {app.kubernetes.io/name: tidegate}
  ports:
    - {name: mqtt, port: 1883, targetPort: mqtt}
    - {name: mqtts, port: 8883, targetPort: mqtts}
---
# The admin API and the status page of any instance that is ready.
apiVersion: v1
kind: Service
metadata:
  name: tidegate-admin
  labels: {app.kubernetes.io/name: tidegate}
spec:
  selector: {app.kubernetes.io/name: tidegate}
  ports:
    - {name: admin, port: 9090, targetPort: admin}
---
# Headless Service by which the instances find each other. It includes pods that are not ready yet, because a starting
# instance has to join the tier first.
apiVersion: v1
kind: Service
metadata:
  name: tidegate-gossip
  labels: {app.kubernetes.io/name: tidegate}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: tidegate}
  ports:
    - {name: gossip, port: 7946, targetPort: gossip, protocol: UDP}
    - {name: admin, port: 9090, targetPort: admin}
