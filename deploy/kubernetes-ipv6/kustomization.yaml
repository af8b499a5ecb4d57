# deploy/kubernetes for pods that have an IPv6 address as their only or first one. The head of its kustomization.yaml has the steps.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - ../kubernetes
configMapGenerator:
  - name: tidegate
    behavior: replace
    files: [tidegate.toml]
