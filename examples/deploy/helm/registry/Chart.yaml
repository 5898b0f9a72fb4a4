apiVersion: v2
name: registry
description: A service registry and config server that speaks Consul's API
type: application
version: 0.16.0
appVersion: "0.16.0"
kubeVersion: ">=1.27.0-0"
