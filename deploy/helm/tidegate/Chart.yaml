apiVersion: v2
name: tidegate
description: Clustered load balancer for MQTT; several instances balance over the brokers as one
type: application
version: 0.9.0
appVersion: "0.9.0"
kubeVersion: ">=1.27.0-0"
keywords: [mqtt, load-balancer, emqx]
