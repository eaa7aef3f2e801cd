apiVersion: v2
name: proffer
description: A cluster of Proffer, the offer decisioning server
type: application
version: 0.2.0-dev
appVersion: 0.2.0-dev
# The preStop hook `sleep` needs 1.30, because the image has no shell.
kubeVersion: ">=1.30.0-0"
