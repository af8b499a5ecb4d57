# A tier of three in the namespace where EMQX runs. Create the secrets first:
#
#   umask 077
#   docker run --rm tidegate:latest keygen > gossip.keys; openssl rand -hex 32 > admin.token; openssl rand -hex 32 > read.token
#   kubectl create secret generic tidegate --from-file=gossip.keys --from-file=admin.token --from-file=read.token
#   kubectl create secret tls tidegate-tls --cert=server.crt --key=server.key      # or let cert-manager make it
#
# In your own overlay, set `images` for your registry, the selector of brokers.yaml for your EMQX, and the type of the Service for
# clients, which services.yaml explains. Then run `kubectl apply -k` with the overlay's directory.
#
#   patches:
#     - patch: '{apiVersion: v1, kind: Service, metadata: {name: tidegate}, spec: {type: LoadBalancer}}'
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - deployment.yaml
  - services.yaml
  - brokers.yaml
  - disruption.yaml
  - network.yaml
labels:
  - pairs: {app.kubernetes.io/part-of: tidegate}
images:
  - {name: tidegate, newName: tidegate, newTag: "0.9.0"}
# The name contains a hash of the file, so a changed file causes a rolling update.
configMapGenerator:
  - name: tidegate
    files: [tidegate.toml]
