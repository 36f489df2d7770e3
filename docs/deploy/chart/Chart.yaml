apiVersion: v2
name: overlayd
description: A VXLAN pod network with encryption and NetworkPolicy
type: application
version: 0.7.0
appVersion: 0.7.0
# A probe's terminationGracePeriodSeconds is stable since this release.
kubeVersion: ">=1.28.0-0"
keywords: [cni, network, vxlan]
