apiVersion: v2
name: proffer
description: A cluster of Proffer, the offer decisioning server
type: application
version: 0.1.0
appVersion: 0.1.0
# The preStop hook `sleep` needs 1.30, because the image has no shell.
kubeVersion: ">=1.30.0-0"
