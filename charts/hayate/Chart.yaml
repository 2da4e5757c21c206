apiVersion: v2
name: hayate
description: Kubernetes operator for data-parallel training of neural networks written in TypeScript.
type: application
version: 0.12.0
appVersion: 0.12.0
kubeVersion: ">=1.33.0-0"
keywords: [training, machine-learning, gpu, tensorflow, typescript, operator]
