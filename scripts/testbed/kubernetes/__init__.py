"""The chart and the kustomize files on a real Kubernetes. scripts/deploy/test-kubernetes.sh makes its images, namespaces and cgroup.

cluster       starts the programs of one node
namespace     kubectl, helm and the API, in one namespace
brokers       mosquitto pods, and the backend on each
installation  a tier with its brokers and clients, and the harm that they have had
test_*        what a user does
"""
